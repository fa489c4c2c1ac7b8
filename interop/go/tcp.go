package main

import (
	"errors"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// tcpLayer is a stream layer over plain TCP for a port with several protocols: each connection
// begins with a header. Without a header, it does what raft.NewTCPTransport does.
type tcpLayer struct {
	net.Listener
	header []byte
}

func listenTCP(address string, header string) (*tcpLayer, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return &tcpLayer{listener, []byte(header)}, nil
}

// Accept returns the next connection that begins with the header.
func (l *tcpLayer) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil || len(l.header) == 0 {
		return conn, err
	}
	begun := make([]byte, len(l.header))
	conn.SetReadDeadline(time.Now().Add(time.Second))
	if _, err := io.ReadFull(conn, begun); err != nil || string(begun) != string(l.header) {
		conn.Close()
		return nil, errors.New("a connection without the header")
	}
	conn.SetReadDeadline(time.Time{})
	return conn, nil
}

func (l *tcpLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := net.DialTimeout("tcp", string(address), timeout)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(l.header); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}
