package servers

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
)

func TestSSLRequestToASilentServerEndsWithItsContext(t *testing.T) {
	client, server := net.Pipe()
	defer client.Close()
	defer server.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		_, _ = io.ReadFull(server, make([]byte, 8))
		cancel()
	}()
	if _, err := negotiateTLS(ctx, client, &tls.Config{}, false, new(bool)); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
