#!/bin/sh
# Install what the benchmark compares with, if it is missing and this user may install it.

# Debian 12 has Redis 7.0, which lacks WAITAOF.
if ! command -v valkey-server >/dev/null && ! [ -x build/redis/bin/redis-server ] \
    && ! redis-server --version 2>/dev/null | grep -Eq 'v=(7\.[2-9]|[89]\.|[0-9]{2})' \
    && command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$PWD/build/redis" --channel conda-forge redis-server \
        || echo "could not be installed, and so not compared with: Redis 7.2 or later" >&2
fi

missing=""
command -v etcd >/dev/null || missing="etcd-server"
command -v redis-server >/dev/null || [ -x build/redis/bin/redis-server ] || missing="$missing redis-server"
command -v wrk >/dev/null || missing="$missing wrk"
command -v nft >/dev/null || missing="$missing nftables"
command -v ip >/dev/null || missing="$missing iproute2"
# These packages start services, which the benchmark does not use.
new_services=""
if ! [ -x /usr/lib/rabbitmq/bin/rabbitmq-server ]; then
    missing="$missing rabbitmq-server"
    new_services="rabbitmq-server.service"
    command -v epmd >/dev/null || new_services="$new_services epmd.socket epmd.service"
fi
[ -n "$missing" ] || exit 0
if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
    echo "not installed, and so not compared with: $missing" >&2
    exit 0
fi
apt-get update >/dev/null && DEBIAN_FRONTEND=noninteractive \
    apt-get install --yes --no-install-recommends $missing >/dev/null \
    || echo "could not be installed, and so not compared with: $missing" >&2
if [ -n "$new_services" ] && [ -d /run/systemd/system ]; then
    systemctl disable --now $new_services || echo "could not be turned off: $new_services" >&2
fi
