package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
)

// The fence relies on InnoDB's row locks. Some servers accept MySQL's statements, but do not lock
// as InnoDB does. In a cluster with two writable nodes, for example:
//
//  1. The old holder commits a write on one node.
//  2. Its successor raises the fence on the other node, and waits for nothing, because the nodes do
//     not share locks.
//  3. The successor reads before its node has applied the write, and so misses it.
//
// So the dialect MySQL refuses the servers that are known to differ. It accepts all others, because
// managed services report versions of their own.

// mysqlServerVariables is a statement of its own. Each of the last four variables is missing on
// some servers, where it would make a SELECT fail.
const mysqlServerVariables = `SHOW VARIABLES WHERE Variable_name IN ('version', 'version_comment',
'wsrep_on', 'wsrep_provider', 'group_replication_group_name', 'group_replication_single_primary_mode')`

// readServerVariables returns the results of mysqlServerVariables by name.
func readServerVariables(ctx context.Context, c Conn) (map[string]string, error) {
	variables := make(map[string]string)
	var name string
	var value sql.NullString
	err := c.Query(ctx, mysqlServerVariables, nil, []any{&name, &value}, func() { variables[name] = value.String })
	if err != nil {
		return nil, fmt.Errorf("sqlfence: check the server: %w", err)
	}
	return variables, nil
}

// checkServer remembers only a success, so a call works as soon as the server has been corrected.
func (m *mysql) checkServer(ctx context.Context, c Conn) error {
	if m.serverChecked.Load() {
		return nil
	}
	variables, err := readServerVariables(ctx, c)
	if err != nil {
		return err
	}
	if err := checkMySQLVersion(variables["version"], variables["version_comment"]); err != nil {
		return err
	}
	if cluster := multiWriterCluster(variables); cluster != "" && !m.oneWriter {
		return fmt.Errorf("%w: the nodes of %s do not share row locks, so a new holder can miss a write; "+
			"send all writes to one node, and state that with the dialect sqlfence.MySQLOneWriter", ErrUnsupportedServer, cluster)
	}
	m.serverChecked.Store(true)
	return nil
}

// multiWriterCluster returns the kind of the server's cluster if that allows writes on several
// nodes, or else "". Some builds have wsrep_on set without a provider, and then run alone.
func multiWriterCluster(variables map[string]string) string {
	switch {
	case variables["wsrep_on"] == "ON" && variables["wsrep_provider"] != "none":
		return "a Galera cluster"
	case variables["group_replication_single_primary_mode"] == "OFF" && variables["group_replication_group_name"] != "":
		return "multi-primary Group Replication"
	}
	return ""
}

// checkMySQLVersion returns ErrUnsupportedServer for TiDB and Vitess, which PlanetScale runs under
// its own name. An operator can replace the version of either, so it also looks at the variable
// version_comment.
func checkMySQLVersion(version, comment string) error {
	text := strings.ToLower(version + " " + comment)
	hasVitessComment := strings.HasPrefix(comment, "Version: ") && strings.Contains(comment, "(Git revision ")
	var product string
	switch {
	case strings.Contains(text, "tidb"):
		product = "TiDB"
	case strings.Contains(text, "vitess"), strings.Contains(text, "planetscale"), hasVitessComment:
		product = "Vitess"
	default:
		return nil
	}
	return fmt.Errorf("%w: the server is %s (version %.64q), on which a stale write can look like a success; "+
		"keep the fenced data in MySQL, MariaDB, PostgreSQL or SQLite", ErrUnsupportedServer, product, version)
}
