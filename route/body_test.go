package route

import "testing"

// TestBodySpelling checks that the analysis of a body does not depend on how a command is spelled.
func TestBodySpelling(t *testing.T) {
	for _, c := range []struct {
		body    string
		sets    string
		pin     Pin
		dynamic bool
	}{
		{body: "BEGIN /* why */ SET/**/app.a = 1; END", sets: "app.a"},
		{body: "BEGIN -- it's here\n SET \"app\" . \"A\" TO 1; END", sets: "app.a"},
		{body: "BEGIN SET\tSESSION\nROLE boss; END", sets: "role"},
		{body: "BEGIN SET\nLOCAL\napp.a = 1; END"},
		{body: "BEGIN PERFORM pg_catalog.\"set_config\" /* */ ($n$app.a$n$, 'x', false); END", sets: "app.a"},
		{body: "BEGIN PERFORM set_config('app.a', ',true)', false); END", sets: "app.a"},
		{body: "BEGIN PERFORM set_config('app.a', ')', true); END"},
		{body: "BEGIN PERFORM set_config('app.a', 'x', NOT true); END", sets: "app.a"},
		{body: "BEGIN PERFORM set_config('app.' || k, 'x', false); END", pin: PinSetting},
		{body: "BEGIN CREATE /* t */ TEMP TABLE x (i int); END", pin: PinTemporary},
		{body: "BEGIN RAISE 'set % first', k; END"},
		{body: "BEGIN EXECUTE 'SET app.' || k || ' = 1'; END", pin: PinSetting, dynamic: true},
		{body: "BEGIN EXECUTE 'SET app.user_' || k || ' = 1'; END", pin: PinSetting, dynamic: true},
		{body: "BEGIN EXECUTE format('SET %I = 1', k); END", pin: PinSetting, dynamic: true},
		{body: "BEGIN EXECUTE format(E'SET\\napp.a = %L', v); END", sets: "app.a", dynamic: true},
		{body: "BEGIN EXECUTE 'UPDATE ' || t || ' SET ' || c || ' = 1'; END", dynamic: true},
		{body: "BEGIN EXECUTE format('INSERT INTO %I.%I (a) VALUES (%L)', s, t, v); END"},
		{body: "BEGIN EXECUTE 'SELECT a FROM ' || quote_ident(lower(t)) || ' WHERE b = $1' INTO n USING b; END"},
		{body: "BEGIN EXECUTE format('SELECT set_config(''app.a'', %L, false)', v); END", sets: "app.a"},
		{body: "BEGIN EXECUTE format('SELECT set_config(%L, %L, false)', k, v); END", pin: PinSetting},
		{body: "BEGIN EXECUTE format('SELECT %I(1)', f); END", dynamic: true},
		{body: "BEGIN EXECUTE format('SELECT %s', e); END", dynamic: true},
		{body: "BEGIN EXECUTE 'SELECT ' || quote_ident(f) || '_x ()'; END", dynamic: true},
		{body: "BEGIN EXECUTE 'SELECT set_' || 'config(''a.b'', ''1'', false)'; END", dynamic: true},
		{body: "BEGIN EXECUTE 'SELECT 1' || rest; END", dynamic: true},
		{body: "BEGIN RETURN QUERY EXECUTE q; END", dynamic: true},
		{body: "BEGIN FOR r IN EXECUTE q LOOP NULL; END LOOP; END", dynamic: true},
		{body: "BEGIN OPEN c FOR EXECUTE q; END", dynamic: true},
	} {
		e := effectOfBody(analyzeFunctionSource(c.body, false))
		if e.sets != c.sets || e.pin != c.pin || e.dynamic != c.dynamic {
			t.Errorf("%s: sets %q, pin %q, dynamic %v; want %q, %q, %v", c.body, e.sets, e.pin, e.dynamic, c.sets, c.pin, c.dynamic)
		}
	}
	if e := effectOfBody(analyzeFunctionSource(`plv8.execute("SET app.a = 1");`, true)); !e.dynamic || e.sets != "app.a" {
		t.Errorf("another language: %+v", e)
	}
}

func FuzzBody(f *testing.F) {
	f.Add("BEGIN EXECUTE format($q$SET app.%I = E'\\''$q$, k); PERFORM set_config(U&'a.b'::text, '', true); END", false)
	f.Add(`{ plv8.execute("set a.b = '" + v); /* `, true)
	f.Fuzz(func(t *testing.T, text string, otherLanguage bool) {
		if e := effectOfBody(analyzeFunctionSource(text, otherLanguage)); otherLanguage && !e.dynamic || e.dynamic && !e.userCode {
			t.Errorf("%q: %+v", text, e)
		}
	})
}

func effectOfBody(b body) effect {
	return fallbackCatalog.effectOfSource(&source{body: b}, new(budget))
}

// The catalog leaves out the first words of a rule's definition, but not those of a function that creates one.
func TestFunctionThatCreatesRule(t *testing.T) {
	c, err := NewCatalog([][]string{{"function", "f", "v", "q", "CREATE RULE r AS ON INSERT TO t DO NOTHING"}})
	if err != nil {
		t.Fatal(err)
	}
	if !Classify([]byte("SELECT f()"), true, c).Schema {
		t.Error("the call does not count as DDL")
	}
}
