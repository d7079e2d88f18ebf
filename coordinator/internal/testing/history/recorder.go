package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/token"
)

// Recorder collects records. It is safe for concurrent use.
type Recorder struct {
	mu      sync.Mutex
	records []Record
	open    map[*Lease]struct{} // leases without an End
	clients int
	prefix  string   // prepended to client names
	journal *journal // if set, used instead of records

	// processes has the Record.Process of each Coordinator. It does not keep closed ones in memory.
	processes map[weak.Pointer[coordinator.Coordinator]]string
}

// NewRecorder returns a Recorder that keeps its records in memory.
func NewRecorder() *Recorder {
	return &Recorder{open: map[*Lease]struct{}{}, processes: map[weak.Pointer[coordinator.Coordinator]]string{}}
}

// Add adds records of calls that did not go through a [Client]. Use [Now] for
// their Call and Return times.
//
// Add an Acquire together with the End of each of its keys, because a grant
// without an End holds its key forever. A journal writes the records of one Add
// atomically.
//
// To record Coordinator.Do, set the Acquire's Return to the time the callback
// starts, and the End's Call to the time just before Held last returned true. Set
// the End's Outcome to Unknown and its Return to Never, because Do does not report
// whether the release was confirmed.
func (r *Recorder) Add(records ...Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.journal == nil {
		r.records = append(r.records, records...)
		return
	}
	var l line
	for _, record := range records {
		l = append(l, entry{r.journal.next(), record})
	}
	r.journal.put(l)
}

// begin journals the start of a call and returns its entry number. It does
// nothing if there is no journal.
func (r *Recorder) begin(record Record) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.journal == nil {
		return 0
	}
	record.Outcome, record.Call, record.Return = Unknown, Now(), Never
	number := r.journal.next()
	r.journal.put(line{{number, record}})
	return number
}

// finish records a completed call.
func (r *Recorder) finish(number uint64, record Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.journal == nil {
		r.records = append(r.records, record)
		return
	}
	r.journal.put(line{{number, record}})
}

// Records returns the records so far, or nil for a Recorder from NewJournal. It
// omits calls in progress, so wait for all calls to return first. Leases that
// were not released have End records with an Unknown outcome.
func (r *Recorder) Records() []Record {
	if r.journal != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	records := append([]Record(nil), r.records...)
	for l := range r.open {
		records = append(records, l.endRecords(Unknown)...)
	}
	return records
}

// Client returns a new Client that calls c and records to r.
func (r *Recorder) Client(c *coordinator.Coordinator) *Client {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clients++
	id := weak.Make(c)
	if r.processes[id] == "" {
		r.processes[id] = fmt.Sprint(r.prefix, "process ", len(r.processes)+1)
	}
	return &Client{recorder: r, coordinator: c, name: fmt.Sprint(r.prefix, "client ", r.clients), process: r.processes[id]}
}

// outcome classifies the error of an acquire or of an administrator's call.
func outcome(err error) Outcome {
	var e *coordinator.Error
	switch {
	case err == nil:
		return OK
	case errors.Is(err, coordinator.ErrLocked) && !errors.Is(err, context.DeadlineExceeded):
		// A wait that timed out was not rejected. It may be granted before it is withdrawn.
		return Locked
	case errors.As(err, &e) && e.Outcome == coordinator.OutcomeUnknown:
		return Unknown
	}
	return Failed
}

// returnTime returns the latest time at which a call that just returned can take
// effect.
func returnTime(o Outcome) Instant {
	if o == Unknown {
		return Never
	}
	return Now()
}

// Write calls write, records it as a fenced write of value to resource, and
// returns its error. The outcome is Stale for [token.ErrStale] and Unknown for
// any other error.
func (c *Client) Write(resource string, t token.Token, value string, write func() error) error {
	number := c.recorder.begin(Record{Kind: Write, Client: c.name, Resource: resource, Token: t, Value: value})
	call := Now()
	err := write()
	o := OK
	switch {
	case errors.Is(err, token.ErrStale):
		o = Stale
	case err != nil:
		o = Unknown
	}
	c.recorder.finish(number, Record{
		Kind: Write, Outcome: o, Client: c.name, Resource: resource, Token: t, Value: value, Call: call, Return: returnTime(o),
	})
	return err
}

// Read calls read and returns its result. If read succeeds, it is recorded as a
// read of resource.
func (c *Client) Read(resource string, read func() (string, error)) (string, error) {
	return c.FencedRead(resource, 0, read)
}

// FencedRead is like Read for a resource that checks the reader's token t, as
// [token.Guard.Read] does. It also records a read that fails with [token.ErrStale].
func (c *Client) FencedRead(resource string, t token.Token, read func() (string, error)) (string, error) {
	call := Now()
	value, err := read()
	r := Record{Kind: Read, Outcome: OK, Client: c.name, Resource: resource, Token: t, Value: value, Call: call, Return: Now()}
	if errors.Is(err, token.ErrStale) && !t.IsZero() {
		r.Outcome = Stale
	} else if err != nil {
		return value, err
	}
	c.recorder.Add(r)
	return value, err
}

// Revoke calls and records [coordinator.Coordinator.Revoke]. Every revocation of a recorded
// lease must be recorded, or Check reports the holder's ErrRevoked as a violation.
func (c *Client) Revoke(ctx context.Context, key string, t token.Token, reason string, opts ...coordinator.RevokeOption) error {
	call := c.begin(Record{Kind: Revoke, Keys: []string{key}, Tokens: []token.Token{t}, EndDelay: c.options().EndsDelay(opts)})
	err := c.coordinator.Revoke(ctx, key, t, reason, opts...)
	call.finish(err)
	return err
}

// Client wraps a coordinator and records the calls made through it. Create one
// per goroutine with [Recorder.Client].
type Client struct {
	recorder    *Recorder
	coordinator *coordinator.Coordinator
	name        string
	process     string
}

// Acquire calls and records [coordinator.Coordinator.Acquire].
func (c *Client) Acquire(ctx context.Context, key string, opts ...coordinator.AcquireOption) (*Lease, error) {
	return c.one(Acquire, key, opts, func() (*coordinator.Lease, error) { return c.coordinator.Acquire(ctx, key, opts...) })
}

// TryAcquire calls and records [coordinator.Coordinator.TryAcquire].
func (c *Client) TryAcquire(ctx context.Context, key string, opts ...coordinator.AcquireOption) (*Lease, error) {
	return c.one(Try, key, opts, func() (*coordinator.Lease, error) { return c.coordinator.TryAcquire(ctx, key, opts...) })
}

// AcquireAll calls and records [coordinator.Coordinator.AcquireAll].
func (c *Client) AcquireAll(ctx context.Context, keys []string, opts ...coordinator.AcquireOption) (*Lease, error) {
	return c.all(Acquire, keys, opts, func() (*coordinator.LeaseSet, error) { return c.coordinator.AcquireAll(ctx, keys, opts...) })
}

// TryAcquireAll calls and records [coordinator.Coordinator.TryAcquireAll].
func (c *Client) TryAcquireAll(ctx context.Context, keys []string, opts ...coordinator.AcquireOption) (*Lease, error) {
	return c.all(Try, keys, opts, func() (*coordinator.LeaseSet, error) { return c.coordinator.TryAcquireAll(ctx, keys, opts...) })
}

func (c *Client) one(kind Kind, key string, opts []coordinator.AcquireOption, acquire func() (*coordinator.Lease, error)) (*Lease, error) {
	call := c.begin(c.request(kind, []string{key}, opts))
	lease, err := acquire()
	if err != nil {
		call.finish(err)
		return nil, err
	}
	return call.granted(lease, []token.Token{lease.Token()}), nil
}

func (c *Client) all(kind Kind, keys []string, opts []coordinator.AcquireOption, acquire func() (*coordinator.LeaseSet, error)) (*Lease, error) {
	keys = slices.Clone(keys)
	slices.Sort(keys)
	call := c.begin(c.request(kind, slices.Compact(keys), opts))
	set, err := acquire()
	if err != nil {
		call.finish(err)
		return nil, err
	}
	tokens := make([]token.Token, len(call.Keys))
	for i, key := range call.Keys {
		tokens[i], _ = set.Token(key)
	}
	return call.granted(set, tokens), nil
}

// call is an acquire or an administrator's call in progress.
type call struct {
	Record
	client *Client
	number uint64
}

// optionReader reads options, which are opaque. The bridge.Admin of a Coordinator implements it.
type optionReader interface {
	ResolveOptions(keys []string, opts []coordinator.AcquireOption) (access []coordinator.Access, ttl, minHold, lockDelay time.Duration)
	EndsDelay([]coordinator.RevokeOption) bool
}

func (c *Client) options() optionReader { return bridge.AdminOf(c.coordinator).(optionReader) }

// request describes an acquire. The keys must be sorted and distinct.
func (c *Client) request(kind Kind, keys []string, opts []coordinator.AcquireOption) Record {
	r := Record{Kind: kind, Keys: keys, Process: c.process}
	r.Access, r.TTL, r.MinHold, r.LockDelay = c.options().ResolveOptions(keys, opts)
	if !slices.ContainsFunc(r.Access, func(a coordinator.Access) bool { return a.Mode != coordinator.ModeExclusive }) {
		r.Access = nil
	}
	return r
}

// begin records the start of a call.
func (c *Client) begin(r Record) call {
	r.Client = c.name
	number := c.recorder.begin(r)
	r.Call = Now()
	return call{r, c, number}
}

// finish records a call that returned no lease.
func (c call) finish(err error) {
	c.Outcome = outcome(err)
	c.Return = returnTime(c.Outcome)
	if c.Outcome == Unknown {
		c.GaveUp = Now()
	}
	c.client.recorder.finish(c.number, c.Record)
}

// granted records a successful acquire.
func (c call) granted(held handle, tokens []token.Token) *Lease {
	l := &Lease{held: held, client: c.client, heldUntil: Now()}
	c.Outcome, c.Tokens, c.Return = OK, tokens, l.heldUntil
	l.request = c.Record
	r := c.client.recorder
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open[l] = struct{}{}
	if r.journal == nil {
		r.records = append(r.records, c.Record)
		return l
	}
	for range l.request.Keys {
		l.ends = append(l.ends, r.journal.next())
	}
	// Write the grant and its End records atomically. A grant without an End would
	// appear to hold its key forever.
	r.journal.put(append(line{{c.number, c.Record}}, l.entries(Unknown)...))
	return l
}

// handle is a coordinator.Lease or a coordinator.LeaseSet.
type handle interface {
	Context() context.Context
	Done() <-chan struct{}
	Err() error
	Remaining() time.Duration
	Release(context.Context) error
}

var (
	_ handle = (*coordinator.Lease)(nil)
	_ handle = (*coordinator.LeaseSet)(nil)
)

// Lease wraps a lease or lease set and records its use. It is not safe for
// concurrent use.
type Lease struct {
	held    handle
	client  *Client
	request Record
	ends    []uint64 // journal entry number of each key's End

	// These fields are written under Recorder.mu.
	heldUntil Instant // the keys must stay locked until then
	released  bool    // Release may have ended the lease cleanly
	revoked   bool
	gaveUp    Instant // when Release returned without a confirmation
}

// Context returns the context of the underlying lease.
func (l *Lease) Context() context.Context { return l.held.Context() }

// Done returns the Done channel of the underlying lease.
func (l *Lease) Done() <-chan struct{} { return l.held.Done() }

// Err returns the error of the underlying lease. If that is nil, it records that
// the lease was still held.
func (l *Lease) Err() error {
	checkedAt := Now()
	err := l.held.Err()
	if err == nil {
		l.extend(checkedAt)
	}
	return err
}

// Remaining returns the remaining validity of the underlying lease. It records that
// the keys must stay locked for that long, even if the process crashes, unless
// Release is called first.
//
// Do not call it in a test that advances clocks. That ends a lease early, which Check would report.
func (l *Lease) Remaining() time.Duration {
	checkedAt := Now()
	remaining := l.held.Remaining()
	if remaining > 0 {
		l.extend(checkedAt + Instant(remaining))
	}
	return remaining
}

func (l *Lease) extend(until Instant) {
	if until > l.heldUntil {
		l.update(func() { l.heldUntil = until })
	}
}

// update applies change and journals the resulting End records.
func (l *Lease) update(change func()) {
	r := l.client.recorder
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
	if _, open := r.open[l]; open && r.journal != nil {
		r.journal.put(l.entries(Unknown))
	}
}

// entries returns the End records as a journal line.
func (l *Lease) entries(o Outcome) line {
	var entries line
	for i, end := range l.endRecords(o) {
		entries = append(entries, entry{l.ends[i], end})
	}
	return entries
}

// Held calls Err and reports whether it returned nil.
func (l *Lease) Held() bool { return l.Err() == nil }

// Token returns the fencing token for key, or zero if the lease does not cover
// key.
func (l *Lease) Token(key string) token.Token {
	for i, k := range l.request.Keys {
		if k == key {
			return l.request.Tokens[i]
		}
	}
	return 0
}

// Access returns the lock mode of key, or the zero Access if the lease does not cover key.
func (l *Lease) Access(key string) coordinator.Access {
	if i := slices.Index(l.request.Keys, key); i >= 0 {
		return l.request.access(i)
	}
	return coordinator.Access{}
}

// Release releases the underlying lease. The first call records an End for each
// key.
func (l *Lease) Release(ctx context.Context) error {
	call := Now()
	validUntil := call + Instant(l.held.Remaining())
	// Update first, because the process may crash during the release.
	l.update(func() { l.heldUntil, l.released = min(l.heldUntil, call), true })
	err := l.held.Release(ctx)
	r := l.client.recorder
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, open := r.open[l]; !open {
		return err
	}
	o := OK
	switch {
	case errors.Is(err, coordinator.ErrLeaseLost):
		o = Unknown // the group may expire the lease at any time after heldUntil
		l.released, l.revoked = false, errors.Is(err, coordinator.ErrRevoked)
	case err != nil, l.request.LockDelay > 0 && Now() > validUntil: // it may have expired before the release committed
		o, l.heldUntil = Unknown, call
	default:
		l.heldUntil = call
	}
	l.endLocked(o)
	return err
}

// endLocked records the Ends of an open lease.
func (l *Lease) endLocked(o Outcome) {
	r := l.client.recorder
	delete(r.open, l)
	if o == Unknown {
		l.gaveUp = Now()
	}
	if r.journal != nil {
		r.journal.put(l.entries(o))
		return
	}
	r.records = append(r.records, l.endRecords(o)...)
}

// endRecords returns one End per key, because keys in different groups are
// released at different times.
func (l *Lease) endRecords(o Outcome) []Record {
	var ends []Record
	until := returnTime(o)
	for i, key := range l.request.Keys {
		ends = append(ends, Record{
			Kind: End, Outcome: o, Client: l.client.name, Keys: []string{key}, Tokens: []token.Token{l.request.Tokens[i]},
			Unclean: !l.released, Revoked: l.revoked, Call: l.heldUntil, Return: until, GaveUp: l.gaveUp,
		})
	}
	return ends
}
