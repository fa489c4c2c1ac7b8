# The image for `rafthttp member` without an application, and for `rafthttp serve`.
# Build it from the root of the repository. For your own application, use the image that you have.
FROM python:3.15-slim
RUN --mount=target=/source pip install --no-cache-dir '/source[server,speed]'
# A new volume of Docker gets the owner of its directory.
RUN install -d -o 10001 -m 700 /data && install -d -o 10001 -m 755 /reads
USER 10001
