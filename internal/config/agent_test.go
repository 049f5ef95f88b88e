package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLoadAgent(t *testing.T) {
	if _, err := LoadAgent("../../configs/agent.yaml"); err != nil {
		t.Error(err)
	}
	load := func(text string) (AgentFile, error) {
		path := filepath.Join(t.TempDir(), "agent.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return LoadAgent(path)
	}
	f, err := load("agent: {node: db1, data: /data, proxies: [p1, 'https://p2:1/', '[::1]:2']}")
	if want := []string{"http://p1:9432", "https://p2:1", "http://[::1]:2"}; err != nil || f.Agent.Node != "db1:5432" || !slices.Equal(f.Agent.Proxies, want) {
		t.Errorf("got %+v, %v", f, err)
	}
	for text, want := range map[string]string{
		"":                                    "agent.node: is required",
		"agent: {data: relative}":             "agent.data: must be the absolute path",
		"agent: {proxies: ['ftp://p1']}":      "agent.proxies[0]: want HOST:PORT",
		"agent: {proxies: p1}":                "agent.proxies: want a list",
		"nodes: [db1]":                        "nodes: unknown key",
		"agent.node: db1":                     "agent.node: unknown key",
		"{http_token: a, http_token_file: b}": "cannot be combined",
	} {
		if _, err := load(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}
