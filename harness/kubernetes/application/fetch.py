"""Print the answer to an HTTP request: `python fetch.py METHOD URL [TOKEN]`."""

import sys

import httpx

if __name__ == "__main__":
    method, url, *tokens = sys.argv[1:]
    headers = {"Authorization": f"Bearer {tokens[0]}"} if tokens else {}
    print(httpx.request(method, url, headers=headers, timeout=60).raise_for_status().text)
