package servers

import "testing"

func TestTransactionTimeoutSQL(t *testing.T) {
	for _, c := range []struct {
		version, replication string
		want                 bool
	}{
		{"16.4 (Debian 16.4-1)", "", false}, {"", "", false}, {"17.0", "", true}, {"19beta1", "database", true}, {"18.1", "true", false},
	} {
		if sql := transactionTimeoutSQL(c.version, map[string]string{"replication": c.replication}); (sql != "") != c.want {
			t.Errorf("%+v: %q", c, sql)
		}
	}
}
