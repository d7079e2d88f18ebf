package coordinator

// ClaimToBe makes requests that are nested in l list other instead, as a faulty client could, until
// restore is called.
func (l *Lease) ClaimToBe(other *Lease) (restore func()) {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	own := l.s.parts
	l.s.parts = other.s.parts
	return func() {
		l.s.mu.Lock()
		defer l.s.mu.Unlock()
		l.s.parts = own
	}
}
