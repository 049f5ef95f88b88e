package config

import (
	"bytes"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestPackagedConfigurations checks that the configurations in the Kubernetes and Compose manifests
// are valid and listen on all addresses.
func TestPackagedConfigurations(t *testing.T) {
	var manifest struct {
		Data    map[string]string
		Configs map[string]struct{ Content string }
	}
	var problems []string
	for _, file := range []string{"kubernetes.yaml", "kubernetes-cluster.yaml", "compose.yaml"} {
		text, err := os.ReadFile("../../packaging/" + file)
		pgtest.Must(t, err)
		documents := yaml.NewDecoder(bytes.NewReader(text))
		for {
			manifest.Data, manifest.Configs = nil, nil
			err := documents.Decode(&manifest)
			if errors.Is(err, io.EOF) {
				break
			}
			pgtest.Must(t, err)
			for _, text := range []string{manifest.Data["lsnproxy.yaml"], manifest.Configs["lsnproxy"].Content} {
				if text == "" {
					continue
				}
				problems = append(problems, file)
				s := Source{File: proxytest.WriteFile(t, text)}
				if file == "kubernetes-cluster.yaml" {
					s.Overrides = []string{"cluster.bind=[10.0.0.1]:7946"} // from the pod's environment
				}
				c := mustLoad(t, s)
				if strings.HasPrefix(file, "kubernetes") && c.Cluster.Bind == "" && len(c.CancelPeers) == 0 {
					t.Errorf("%s: cancel requests would not reach the other proxies", file)
				}
				if c.Listen != ":6432" || c.HTTP != ":9432" || len(c.Nodes) != 3 || !c.HTTPTokenRequired {
					t.Errorf("%s: %+v", file, c)
				}
			}
		}
	}
	if !slices.Equal(problems, []string{"kubernetes.yaml", "kubernetes-cluster.yaml", "compose.yaml"}) {
		t.Errorf("configurations in %v", problems)
	}
}
