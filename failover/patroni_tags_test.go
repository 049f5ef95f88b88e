package failover

import "testing"

var patroniStatuses = map[string]*patroniTags{ // nil if the response is invalid
	`{"role": "replica"}`: {},
	`{"tags": {"noloadbalance": true, "clonefrom": true}}`:    {noLoadBalance: true},
	`{"tags": {"noloadbalance": false, "nofailover": "yes"}}`: {noFailover: true},
	`{"tags": {"failover_priority": 0}}`:                      {noFailover: true},
	`{"tags": {"failover_priority": 2}}`:                      {},
	`{"tags": {"failover_priority": 0, "nofailover": false}}`: {},
	`{"tags": []}`: nil,
	`null`:         nil,
	`<html>`:       nil,
}

func FuzzParsePatroniTags(f *testing.F) {
	for body := range patroniStatuses {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) {
		got, err := parsePatroniTags([]byte(body))
		if want, known := patroniStatuses[body]; known && ((err != nil) != (want == nil) || want != nil && got != *want) {
			t.Errorf("%s: %+v, %v", body, got, err)
		}
	})
}

func TestForecastSkipsNoFailover(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.checkServers()
	in := w.buildInput()
	for i, want := range []string{"n2:5432", "n3:5432", ""} {
		in.Nodes[i].NoFailover = true
		if f := in.forecastFailover(w.servers[0].received); f.Leader != want || f.Blocked != (want == "") {
			t.Errorf("with nofailover on the first %d nodes: %+v", i+1, f)
		}
	}
}
