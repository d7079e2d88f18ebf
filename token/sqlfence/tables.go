package sqlfence

import "fmt"

// A server can have several copies of the guard's tables, such as one for each tenant. Each copy
// has its own fences and receipts, and a connection's database, search path and role decide which
// copy it finds. Both the pool and the write function can change those.
//
// So a transaction fails unless it finds the copy that the guard's first transaction found. It
// checks that at its start, and again after the write function:
//
//  1. A write function selects a tenant's copy. Without the second check, the guard would save the
//     receipt there. A retry would look in the first copy, find no receipt, and write again.
//  2. That call fails, but a rollback does not undo MySQL's USE. The next call on the connection
//     begins and ends in the tenant's copy. Without the first check, it would accept a token that
//     is below the fence in the first copy.
//
// The guard does not restore the connection's settings. Suppose that a pool runs USE only when the
// tenant changes, and that the guard moves a connection from tenant B back to A. The pool would not
// know, and B's next statements would write to A's database.

// checkTables returns ErrWrongTables unless found is the schema or database of the guard's copy of
// the tables. An empty name means that the connection finds no copy. The first other name becomes
// that of the guard's copy.
func (g *Guard[Tx]) checkTables(found string) error {
	if found != "" {
		g.tables.CompareAndSwap(nil, &found)
	}
	own := g.tables.Load()
	if own == nil { // Migrate creates the tables, and any other call fails at its next statement
		return nil
	}
	if found == *own {
		return nil
	}
	remedy := fmt.Sprintf("keep schema %s on the search_path, before any other copy, and accessible to the role", *own)
	if g.dialect == MySQL {
		remedy = fmt.Sprintf("keep %s as the current database, and do not run USE", *own)
	}
	if found == "" {
		return fmt.Errorf("%w: the connection does not find the palisade_ tables; "+
			"%s; only if they were dropped, call sqlfence.Migrate", ErrWrongTables, remedy)
	}
	return fmt.Errorf("%w: the connection finds the palisade_ tables in %s, but the guard uses those in %s; "+
		"%s, or create a guard for each copy", ErrWrongTables, found, *own, remedy)
}

// withTablesHint adds the remedy to an error about a missing sqlfence table. If the guard has found
// its tables before, they are probably hidden, and Migrate would create a second copy.
func (g *Guard[Tx]) withTablesHint(err error) error {
	if !isMissingTable(err) || g.tables.Load() == nil {
		return withMigrateHint(err)
	}
	return fmt.Errorf("%w: %w", g.checkTables(""), err)
}
