package config

import (
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// renderedChart is what the tests read from the output of helm template.
type renderedChart struct{ workload, checksum, config string }

// renderChart renders the Helm chart with a values file and --set arguments. If Helm fails, the
// error has its output.
func renderChart(t *testing.T, values string, set ...string) (r renderedChart, err error) {
	t.Helper()
	cmd := exec.Command("helm", "template", "p", "../../packaging/chart", "--namespace=ns", "--values=-", "--set=monitor.password=secret")
	for _, s := range set {
		cmd.Args = append(cmd.Args, "--set="+s)
	}
	var problems strings.Builder
	cmd.Stdin, cmd.Stderr = strings.NewReader(values), &problems
	out, err := cmd.Output()
	if err != nil {
		return r, errors.Join(err, errors.New(problems.String()))
	}
	for documents := yaml.NewDecoder(strings.NewReader(string(out))); ; {
		var d struct {
			Kind string
			Data map[string]string
			Spec struct {
				Template struct {
					Metadata struct{ Annotations map[string]string }
				}
			}
		}
		if err := documents.Decode(&d); errors.Is(err, io.EOF) {
			return r, nil
		} else if err != nil {
			return r, err
		}
		if sum := d.Spec.Template.Metadata.Annotations["checksum/config"]; sum != "" {
			r.workload, r.checksum = d.Kind, sum
		}
		r.config += d.Data["lsnproxy.yaml"]
	}
}

// TestChart renders the Helm chart and loads the configurations that it produces.
func TestChart(t *testing.T) {
	if _, err := exec.LookPath("helm"); err != nil {
		t.Skip("helm is not installed")
	}
	const values = "nodes: [db:5432]\nconfig: {tls: {mode: off}, auth: {lookup: off}, monitor: {wal_stream: false}}"
	const cluster = "cluster.enabled=true,cluster.key=k,config.failover.mode=promote"
	render := func(set ...string) renderedChart {
		t.Helper()
		r, err := renderChart(t, values, set...)
		pgtest.Must(t, err)
		return r
	}
	load := func(r renderedChart, podSettings ...string) Config {
		t.Helper()
		return mustLoad(t, Source{File: proxytest.WriteFile(t, r.config), Overrides: append(podSettings, "http_token_file=")})
	}

	plain, clustered := render(), render(cluster)
	if c := load(plain); plain.workload != "Deployment" || c.TLS.Mode != "off" || c.Auth.Lookup != "off" || c.Monitor.WALStream ||
		!slices.Equal(c.CancelPeers, []string{"p-peers.ns.svc:6432"}) {
		t.Errorf("by default: %+v", plain)
	}
	if c := load(clustered, "cluster.bind=[10.0.0.1]:7946", "cluster.key_file="); clustered.workload != "StatefulSet" ||
		!slices.Equal(c.Cluster.Voters, []string{"p-0", "p-1", "p-2"}) || !slices.Contains(c.Cluster.Join, "p-2.p-peers.ns.svc:7946") {
		t.Errorf("as a cluster: %+v", clustered)
	}
	cnpg := render("nodes=null,cloudnativepg.cluster=pg")
	if c := load(cnpg, "servers.ca_file="); c.Servers.ServerName != "pg-r" || c.Servers.TLS != "verify-full" || c.Nodes[0] != "p-servers.ns.svc:5432" {
		t.Errorf("with CloudNativePG: %+v", cnpg)
	}
	for set, restarts := range map[string]bool{"monitor.password=new": true, "config.pool.size=7": true, "cluster.key=new": true, "replicas=5": false} {
		if got := render(cluster, set).checksum != clustered.checksum; got != restarts {
			t.Errorf("%s: replaces the pods: %v", set, got)
		}
	}
	for set, want := range map[string]string{
		"config.failover.mode=promote":                   "needs cluster.enabled",
		"cluster.enabled=true":                           "set cluster.key",
		cluster + ",replicas=2":                          "between 1 and replicas",
		cluster + ",nodes=null,cloudnativepg.cluster=pg": "operator runs the failovers",
	} {
		if _, err := renderChart(t, values, set); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", set, err, want)
		}
	}
}
