package sqlfence

import (
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"
)

// variables is a Conn that answers each query with the names and values of a server's variables.
type variables map[string]string

func (variables) Exec(context.Context, string, ...any) (int64, error) { panic("unexpected statement") }

func (v variables) Query(_ context.Context, _ string, _, dest []any, row func()) error {
	for name, value := range v {
		*dest[0].(*string) = name
		*dest[1].(*sql.NullString) = sql.NullString{String: value, Valid: value != ""}
		row()
	}
	return nil
}

func TestCheckServer_RefusesOnlyKnownServers(t *testing.T) {
	const (
		galera        = "/usr/lib/galera/libgalera_smm.so"
		group         = "group_replication_group_name"
		singlePrimary = "group_replication_single_primary_mode"
		groupID       = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa"
	)
	for name, server := range map[string]struct {
		variables variables
		refusedAs string
		cluster   bool
	}{
		"MySQL":             {variables: variables{"version": "8.4.3", "version_comment": "MySQL Community Server - GPL"}},
		"managed MySQL":     {variables: variables{"version": "8.0.31-google", "version_comment": "(Google)"}},
		"Percona":           {variables: variables{"version_comment": "Percona Server (GPL), Release '16', Revision 'd7301f8'"}},
		"Galera is off":     {variables: variables{"wsrep_on": "OFF", "wsrep_provider": galera}},
		"no provider":       {variables: variables{"wsrep_on": "ON", "wsrep_provider": "none"}},
		"single primary":    {variables: variables{group: groupID, singlePrimary: "ON"}},
		"no group":          {variables: variables{group: "", singlePrimary: "OFF"}},
		"Galera":            {variables{"wsrep_on": "ON", "wsrep_provider": galera}, "Galera", true},
		"several primaries": {variables{group: groupID, singlePrimary: "OFF"}, "Group Replication", true},
		"TiDB":              {variables{"version": "8.0.11-TiDB-v8.5.0"}, "TiDB", false},
		"renamed TiDB":      {variables{"version": "8.0.30", "version_comment": "TiDB Server (Apache License 2.0)"}, "TiDB", false},
		"Vitess":            {variables{"version": "8.0.30-Vitess"}, "Vitess", false},
		"PlanetScale":       {variables{"version": "8.0.23-PlanetScale"}, "Vitess", false},
		"renamed Vitess":    {variables{"version": "8.0.30", "version_comment": "Version: 19.0.0 (Git revision a577cc4da)"}, "Vitess", false},
	} {
		for _, d := range []Dialect{MySQL, MySQLOneWriter} {
			err := d.database(0).checkServer(t.Context(), server.variables)
			if server.refusedAs == "" || server.cluster && d == MySQLOneWriter {
				require.NoError(t, err, "%s as %v", name, d)
				continue
			}
			require.ErrorIs(t, err, ErrUnsupportedServer, "%s as %v", name, d)
			require.ErrorContains(t, err, server.refusedAs, "%s as %v", name, d)
		}
	}
}
