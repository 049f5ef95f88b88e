package config

import "testing"

func TestListSettingsHidesEmbeddedSecrets(t *testing.T) {
	c := Defaults()
	c.Failover.Patroni = []PatroniAgent{{URL: "https://admin:p@ss@db1:8008/api"}, {URL: "http://db2:8008"}, {URL: "http://db3/?token=t"}}
	c.Failover.Hooks.Fence, c.Failover.Hooks.Promote = Command{"/usr/bin/ipmitool", "-P", "pass"}, Command{"/bin/promote"}
	c.Failover.Hooks.Rejoin = Command{"PGPASSWORD=pass rejoin"}
	want := map[string]string{
		"failover.patroni[0].url": "https://(secret)@db1:8008/api", "failover.patroni[1].url": "http://db2:8008",
		"failover.patroni[2].url": "http://db3/?(secret)",
		"failover.hooks.fence":    "/usr/bin/ipmitool, (secret)", "failover.hooks.promote": "/bin/promote", "failover.hooks.rejoin": "(secret)",
		"failover.hooks.repoint": "",
	}
	for _, s := range c.ListSettings("") {
		if value, ok := want[s.Key]; ok && s.Value != value {
			t.Errorf("%s: %q, want %q", s.Key, s.Value, value)
		}
		delete(want, s.Key)
	}
	if len(want) > 0 {
		t.Errorf("not listed: %q", want)
	}
}
