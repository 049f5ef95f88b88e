package demo

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"path/filepath"
	"sync"

	"github.com/lsnproxy/lsnproxy/internal/agent"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// StartAgents runs an agent for each server of a cluster, in this process. The options must give the
// proxies and the logger. The returned function stops the agents and waits for them.
func StartAgents(cluster *pgcluster.Cluster, shared agent.Options) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var agents sync.WaitGroup
	for _, n := range cluster.Nodes() {
		o := shared
		o.Node, o.Data, o.Bin, o.Connection = n.Addr(), n.DataDir(), filepath.Dir(cluster.Program("postgres")), n.URL("postgres")
		o.Log, o.Command, o.NoSync = shared.Log.With("agent", n.Addr()), n.HostCommand, true
		agents.Go(func() {
			if err := agent.Run(ctx, o); err != nil {
				o.Log.Error("the agent failed", "error", err)
			}
		})
	}
	return func() { cancel(); agents.Wait() }
}

// HTTPURLs returns the base URLs of the proxies' HTTP ports.
func (f *Fleet) HTTPURLs() (urls []string) {
	for _, m := range f.Members {
		urls = append(urls, "http://"+m.HTTPAddr)
	}
	return urls
}

// trustOnly returns a client configuration that accepts only the given server's certificate. The
// demo's agents connect through loopback, which the certificate need not name.
func trustOnly(server *tls.Config) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: true, // VerifyConnection replaces the usual verification
		VerifyConnection: func(s tls.ConnectionState) error {
			own, err := server.GetCertificate(nil)
			if err == nil && !bytes.Equal(own.Certificate[0], s.PeerCertificates[0].Raw) {
				err = errors.New("the certificate is not the proxy's")
			}
			return err
		},
	}
}
