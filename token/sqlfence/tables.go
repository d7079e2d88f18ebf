package sqlfence

import "fmt"

// A server can have several copies of the guard's tables, such as one for each tenant. Each copy
// has its own fences and receipts, and a connection's database, search path and role decide which
// copy it finds. Both the pool and the write function can change those.
//
// So a transaction fails unless it finds the copy that the guard's first transaction found. It
// checks that at its start, and again after the write function:
//
//  1. A write function selects a tenant's copy. Without the check after the function, the guard
//     would save the receipt there. A retry would find none in the guard's copy, and write again.
//  2. That call fails, but a rollback does not undo MySQL's USE. The next call on the connection
//     begins and ends in the tenant's copy. If the guard only compared the start of a transaction
//     with its end, it would accept a token that is below the fence in its own copy.
//
// The guard does not restore the connection's settings. Suppose that a pool runs USE only when the
// tenant changes, and that the guard moves a connection from tenant B back to A. The pool would not
// know, and B's next statements would write to A's database.

// checkTables returns ErrWrongTables unless found is the schema or database of the guard's copy of
// the tables. The name is empty if the connection finds no copy, and always on SQLite. The first
// call with a name that is not empty selects the guard's copy.
func (g *Guard[Tx]) checkTables(found string) error {
	if found != "" {
		g.tables.CompareAndSwap(nil, &found)
	}
	own := g.tables.Load()
	switch {
	case own == nil: // Migrate may proceed, and any other call fails at its next statement
		return nil
	case found == "":
		return fmt.Errorf("%w: the connection does not find the palisade_ tables in %s; "+
			"keep that schema on the search_path (on MySQL, keep that database current) and accessible to the role, "+
			"and call sqlfence.Migrate only if the tables were dropped", ErrWrongTables, *own)
	case found != *own:
		return fmt.Errorf("%w: the connection finds the palisade_ tables in %s, but the guard uses those in %s; "+
			"do not hide those with search_path, a role or USE, and create a pool and a guard for each copy",
			ErrWrongTables, found, *own)
	}
	return nil
}
