package oracle

import (
	"fmt"
	"strings"
)

// nameFormats are the ways to write an identifier. The number makes it unique, also after
// PostgreSQL has truncated it to 63 bytes.
var nameFormats = []string{
	"%s%d",
	"%s_%d",
	"%s%d_MixedCase",
	"_%s$%d",
	`"%s %d"`,
	`"Select.%s""%d'; --"`,
	"größe_%s%d",
	`"表%s%d"`,
	`U&"%s%d\00E9"`,
	"%s%d" + strings.Repeat("_long", 14),
	"%s%d" + strings.Repeat("_LONG", 14),
	`"%s%d` + strings.Repeat(" Long", 14) + `"`,
	"%s%d" + strings.Repeat("é", 35),
}

// newIdentifier returns a new unqualified name, as it is written in SQL.
func (g *generator) newIdentifier(kind string) string {
	g.names++
	return fmt.Sprintf(pick(g.rng, nameFormats), kind, g.names)
}

// newSchemaIdentifier returns a name for a schema. It avoids Unicode escapes, which would keep most
// statements of the database on the leader.
func (g *generator) newSchemaIdentifier() string {
	for {
		if identifier := g.newIdentifier("s"); !strings.HasPrefix(identifier, "U&") {
			return identifier
		}
	}
}

// newName returns a new name in one of the schemas.
func (g *generator) newName(kind string) name {
	return name{schema: pick(g.rng, g.schemas), local: g.newIdentifier(kind)}
}

// name is a qualified name whose parts are written as in SQL.
type name struct{ schema, local string }

func (n name) String() string { return n.schema + "." + n.local }

// regclass returns the name as a string constant for type regclass, which has no Unicode escapes.
func (n name) regclass() string {
	return literal(strings.NewReplacer(`U&`, "", `\00E9`, "é").Replace(n.String()))
}

// literal quotes a value as a string constant.
func literal(value any) string { return "'" + strings.ReplaceAll(fmt.Sprint(value), "'", "''") + "'" }
