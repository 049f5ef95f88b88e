package servers

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
	"time"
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

func TestOnlyATLSErrorWithAResponseShowsARunningServer(t *testing.T) {
	const handshakeFailure = "\x15\x03\x03\x00\x02\x02\x28" // a TLS alert
	for response, running := range map[string]bool{"N": true, "S" + handshakeFailure: true, "S": false, "": false} {
		client, server := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		if response != "" {
			go func() { _, _ = io.WriteString(server, response) }()
		}
		timeout := 50 * time.Millisecond
		if running {
			timeout = time.Minute
		}
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		_, err := (&TLS{Mode: Require}).Encrypt(ctx, client, "db1")
		cancel()
		client.Close()
		server.Close()
		if err == nil || (AdviceForHealthCheckError(err.Error()) != "") != running {
			t.Errorf("response %q: got %v", response, err)
		}
	}
}
