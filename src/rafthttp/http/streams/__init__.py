"""The bytes of a stream: its handshake, WebSocket frames, and the frames of calls."""
