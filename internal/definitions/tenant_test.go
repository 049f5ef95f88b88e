package definitions

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route"
)

func TestTenants(t *testing.T) {
	pgtest.Long(t)
	h := newHarness(t)
	t.Run("legacy bytes", func(t *testing.T) { testLegacyBytes(h.in(t)) })
	t.Run("client logins", func(t *testing.T) { testClientLogins(h.in(t)) })
}

// in returns a copy of h that reports to a subtest.
func (h harness) in(t *testing.T) *harness { h.T = t; return &h }

func (h *harness) expectReason(d *Database, sql string, want route.Reason) {
	h.Helper()
	if got := route.Classify([]byte(sql), true, d.Catalog()); got.Reason != want {
		h.Errorf("%s: %s: %v, want %v", d.name, sql, got.Reason, want)
	}
}

// A byte without an equivalent in UTF-8 keeps neither the catalog nor the relation map from loading,
// and the other names are known in UTF-8.
func testLegacyBytes(h *harness) {
	for _, c := range []struct{ encoding, legacy, name string }{
		{"SQL_ASCII", `\351`, "café"}, {"WIN1251", `\230`, "щи"}, {"EUC_JP", `\365\241`, "注文"},
	} {
		h.exec(`CREATE DATABASE "` + c.encoding + `" ENCODING ` + c.encoding + " LOCALE 'C' TEMPLATE template0")
		conn := h.connect(c.encoding)
		h.execOn(conn, `SET client_encoding = UTF8
CREATE TABLE `+c.name+` (a int); CREATE SEQUENCE `+c.name+`_seq; CREATE VIEW over_sequence AS TABLE `+c.name+`_seq
CREATE FUNCTION f() RETURNS int STABLE LANGUAGE sql AS E'SELECT a FROM `+c.name+` -- `+c.legacy+`'
SET client_min_messages = error; DO $$BEGIN EXECUTE E'CREATE TABLE x`+c.legacy+` ()'; END$$`)
		if _, err := conn.Exec(pgtest.Soon(h), "SELECT prosrc FROM pg_proc"); !isEncodingError(err) {
			h.Errorf("%s: a UTF-8 client gets %v", c.encoding, err)
		}
		d := h.logIn(c.encoding)
		since := h.awaitLoaded(d)
		h.expectReason(d, "SELECT f(), a FROM "+c.name, route.ReasonRead)
		h.expectReason(d, "SELECT * FROM over_sequence", route.ReasonRelation)
		h.execOn(conn, "INSERT INTO "+c.name+" VALUES (1)")
		if got := h.changedSince(d, since, c.name+" other"); got != c.name {
			h.Errorf("%s: changed: %q", c.encoding, got)
		}
	}
}

// If the monitoring role cannot connect, the catalog is loaded with a client's login. Neither that
// role's settings nor its connection limit affect the other roles.
func testClientLogins(h *harness) {
	h.exec("CREATE DATABASE shop\nCREATE ROLE tenant LOGIN; CREATE ROLE limited LOGIN CONNECTION LIMIT 0")
	h.execOn(h.connect("shop"), `CREATE SEQUENCE s; CREATE FUNCTION f() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT last_value FROM s'
CREATE EXTENSION citext; CREATE TABLE t (a citext); CREATE VIEW v AS SELECT a FROM t WHERE a = 'x' AND a IN ('y', 'z')
CREATE SCHEMA tenant AUTHORIZATION tenant; SET ROLE tenant
CREATE FUNCTION tenant.nothing(text, text) RETURNS text LANGUAGE sql AS $$SELECT ''$$
CREATE OPERATOR tenant.|| (LEFTARG = text, RIGHTARG = text, FUNCTION = tenant.nothing)
ALTER ROLE tenant SET search_path = tenant, pg_catalog; ALTER ROLE tenant SET standard_conforming_strings = off`)
	d := h.keeper.Database("shop")
	d.mu.Lock()
	d.mu.logins.monitorRefused = true
	d.mu.Unlock()
	d.RecordLogin(backend.Login{User: "tenant"})
	d.RecordLogin(backend.Login{User: "limited"})
	d.Invalidate()
	h.awaitLoaded(d)
	h.expectReason(d, "SELECT * FROM v", route.ReasonRead)
	if got := route.Classify([]byte("SELECT f()"), true, d.Catalog()); got.Reason == route.ReasonRead {
		h.Error("a function that reads a sequence counts as a plain read")
	}
}
