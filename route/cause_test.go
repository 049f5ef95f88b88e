package route

import "testing"

func TestFindCause(t *testing.T) {
	c, err := NewCatalog([][]string{
		{"function", "nextval", "v", "b", ""},
		{"function", "random", "v", "b", ""},
		{"function", "version", "s", "b", ""},
		{"function", "tenant_id", "v", "q", "BEGIN RETURN 1; END"},
		{"function", "Outer", "v", "q", "SELECT tenant_id()"},
		{"function", "stable_outer", "s", "q", "SELECT tenant_id()"},
		{"function", "audit", "v", "q", "INSERT INTO item VALUES (1)"},
		{"function", "dice", "v", "q", "SELECT random()"},
		{"function", "next_id", "v", "q", "SELECT nextval('ids')"},
		{"function", "compiled", "v", "c", ""},
		{"operator", "*", "i", "", ""},
		{"relation", "item", "", "", ""},
		{"relation", "guarded", "", "", ""},
		{"relation", "mine", "", "", ""},
		{"relation", "parent", "", "", ""},
		{"relation", "scratch", "unlogged", "", ""},
		{"relation", "remote", "foreign", "", ""},
		{"inherits", "remote", "", "parent", ""},
		{"view", "mine", "", "", "SELECT tenant_id() FROM item"},
		{"policy", "guarded", "", "", "SELECT tenant_id()"},
	})
	if err != nil {
		t.Fatal(err)
	}
	const stable = "ALTER FUNCTION tenant_id STABLE (if it has no side effects)"
	for sql, want := range map[string]Cause{
		"SELECT 1, public.tenant_id()": {"volatile function tenant_id", stable, true},
		"SELECT * FROM mine":           {"view mine uses volatile function tenant_id", stable, true},
		"TABLE guarded":                {"policy on table guarded uses volatile function tenant_id", stable, true},
		"SELECT stable_outer()":        {"function stable_outer uses volatile function tenant_id", stable, true},
		`SELECT "Outer"()`:             {`volatile function "Outer" uses volatile function tenant_id`, `ALTER FUNCTION "Outer" STABLE; ` + stable, true},
		"TABLE scratch":                {"unlogged table scratch", "ALTER TABLE scratch SET LOGGED", true},
		"TABLE parent":                 {"table parent uses foreign table remote", "", true},
		"SELECT version()":             {"function version (differs from server to server)", "", true},

		// STABLE would be wrong, or would not be enough.
		"SELECT audit()":                          {"volatile function audit, which writes", "", false},
		"SELECT dice()":                           {"volatile function dice", "", true},
		"SELECT next_id()":                        {"volatile function next_id uses volatile function nextval", "", false},
		"SELECT compiled()":                       {"volatile function compiled", "", false},
		"SELECT tenant_id() FROM remote":          {"volatile function tenant_id", "", true},
		"SELECT tenant_id() FROM item FOR UPDATE": {"volatile function tenant_id", "", false},
		"INSERT INTO item SELECT tenant_id()":     {ReasonDML.String(), "", false},
		"SELECT tenant_id(); SELECT 1":            {ReasonMultiple.String(), "", false},
		"SELECT missing()":                        {"unknown function missing", "", false},
	} {
		if got := FindCause([]byte(sql), true, c); got == nil || *got != want {
			t.Errorf("%s:\n got %+v\nwant %+v", sql, got, want)
		}
	}
	if got := FindCause([]byte("TABLE item"), true, c); got != nil {
		t.Errorf("a read has the cause %+v", got)
	}
}
