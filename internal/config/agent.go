package config

import (
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"

	"github.com/spf13/viper"
)

// AgentFile is the configuration of "lsnproxy agent". configs/agent.yaml documents the keys.
type AgentFile struct {
	Agent Agent `mapstructure:"agent"`

	HTTPToken     string `mapstructure:"http_token"`
	HTTPTokenFile string `mapstructure:"http_token_file"`
	HTTPCAFile    string `mapstructure:"http_ca_file"`

	Log AgentLog `mapstructure:"log"`
}

// Agent describes the local server and the proxies.
type Agent struct {
	Node         string   `mapstructure:"node"`
	Data         string   `mapstructure:"data"`
	Bin          string   `mapstructure:"pg_bin"`
	ServerConfig string   `mapstructure:"pg_config_file"`
	Connection   string   `mapstructure:"connection"`
	StartCommand []string `mapstructure:"start_command"`
	Proxies      []string `mapstructure:"proxies"` // base URLs after loading
}

// AgentLog is the part of Log that applies to the agent.
type AgentLog struct {
	Level  slog.Level `mapstructure:"level"`
	Format string     `mapstructure:"format"`
}

var agentKeyTypes = collectKeyTypes(map[string]reflect.Type{}, "", reflect.TypeFor[AgentFile]())

// LoadAgent reads and validates an agent's configuration file. The error is a *Problems, unless the
// file cannot be read or parsed at all.
func LoadAgent(path string) (AgentFile, error) {
	f := AgentFile{Log: AgentLog{Format: "text"}}
	text, err := os.ReadFile(path)
	if err != nil {
		return f, err
	}
	v := viper.NewWithOptions(viper.KeyDelimiter(keyDelimiter))
	values, err := parseYAML(text)
	if err == nil {
		err = v.MergeConfigMap(values)
	}
	if err != nil {
		return f, fmt.Errorf("%s: %w", path, err)
	}
	problems := Problems{Origin: path}
	for _, key := range v.AllKeys() {
		name := strings.ReplaceAll(key, keyDelimiter, ".")
		if _, known := agentKeyTypes[name]; !known || strings.Contains(key, ".") {
			problems.add(name, "unknown key for an agent; configs/agent.yaml lists the keys")
		}
	}
	if err := v.Unmarshal(&f, viper.DecodeHook(decodeValue)); err != nil {
		addDecodeErrors(err, &problems)
	}
	f.normalize(&problems)
	if len(problems.List) > 0 {
		return f, &problems
	}
	return f, nil
}

// normalize completes the addresses, reads the token, and adds a problem for each invalid value.
func (f *AgentFile) normalize(problems *Problems) {
	a := &f.Agent
	if a.Node = NormalizeNode(a.Node); a.Node == "" {
		problems.add("agent.node", "is required: the server's address, as the proxies list it in nodes")
	} else if err := CheckAddress(a.Node, 1); err != nil {
		problems.add("agent.node", "%v", err)
	}
	if !filepath.IsAbs(a.Data) {
		problems.add("agent.data", "must be the absolute path of the server's data directory")
	}
	if len(a.Proxies) == 0 {
		problems.add("agent.proxies", "is required: the HTTP addresses of all proxies")
	}
	defaultHTTP := Defaults().HTTP
	for i, address := range a.Proxies {
		scheme, rest, found := strings.Cut(address, "://")
		if !found {
			scheme, rest = "http", address
		}
		rest = withDefaultPort(strings.TrimSuffix(rest, "/"), defaultHTTP[strings.LastIndexByte(defaultHTTP, ':')+1:])
		if scheme != "http" && scheme != "https" || CheckAddress(rest, 1) != nil {
			problems.add(fmt.Sprintf("agent.proxies[%d]", i), "want HOST:PORT or https://HOST:PORT, not %q", address)
		}
		a.Proxies[i] = (&url.URL{Scheme: scheme, Host: rest}).String()
	}
	if f.Log.Format != "text" && f.Log.Format != "json" {
		problems.add("log.format", "want text or json, not %q", f.Log.Format)
	}
	readSecretFile(problems, "http_token", &f.HTTPToken, f.HTTPTokenFile)
}
