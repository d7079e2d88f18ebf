package dashboard

// columns says which of a table's optional columns have a value in any row. The others are
// omitted, which leaves more room for keys and holders.
type columns struct {
	Permits, Waiters, RequestID, Metadata bool
}

// add includes the columns that one lease or waiter needs.
func (c *columns) add(a access, requestID, metadata string) {
	c.Permits = c.Permits || a.Capacity > 0
	c.RequestID = c.RequestID || requestID != ""
	c.Metadata = c.Metadata || metadata != ""
}

// Columns returns the columns of a table of keys.
func (rows keyRows) Columns() columns {
	var c columns
	for _, k := range rows {
		c.add(k.access, k.Request, k.Meta)
		c.Waiters = c.Waiters || k.Waiters > 0
	}
	return c
}

// QueueColumns returns the columns of the overview's queues, which show each key's first waiter.
func (v overview) QueueColumns() columns {
	var first []waiterRow
	for _, k := range v.Queues {
		if len(k.Queue) > 0 {
			first = append(first, k.Queue[0])
		}
	}
	return waiterColumns(first)
}

// LeaseColumns returns the columns of a key's leases.
func (k keyDetails) LeaseColumns() columns {
	var c columns
	for _, lease := range k.Leases {
		c.add(lease.access, lease.Request, lease.Meta)
	}
	return c
}

// QueueColumns returns the columns of a key's queue.
func (k keyDetails) QueueColumns() columns { return waiterColumns(k.Queue) }

func waiterColumns(waiters []waiterRow) columns {
	var c columns
	for _, w := range waiters {
		c.add(w.access, w.Request, w.Meta)
	}
	return c
}
