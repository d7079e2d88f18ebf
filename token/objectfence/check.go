package objectfence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/palisade-go/palisade/token"
)

// CheckName begins the names of the temporary objects that [Check] writes.
const CheckName Name = "check"

// Check verifies that store accepts a write exactly if its precondition holds, and returns
// [ErrNoConditionalWrites] if it does not. A server or proxy that ignores If-Match would report
// success while accepting stale writes. A [Guard] runs Check before its first write. Call it at
// startup too, and fail the readiness probe until it passes, so that such a store stops a rollout.
// Check returns [ErrCorrupt] if it reads back other bytes than it has written.
//
// Check works on an object of its own, so concurrent checks do not delay each other. It costs two
// Gets, six PutIf calls and one Remove. If a write fails, as on an overloaded server, Check makes
// up to 24 attempts at that write, with pauses of about 2 seconds in total.
//
// If ctx ends or the store refuses the Remove, an object of 33 bytes remains. It may be deleted.
func Check(ctx context.Context, store Store) error {
	if store == nil {
		return fmt.Errorf("%w: store is nil", token.ErrInvalid)
	}
	if err := checkPreconditions(ctx, store); err != nil {
		return fmt.Errorf("check of the store: %w", err)
	}
	return nil
}

// checkRequestTimeout is how long a guard's check waits for each answer of the store, once the call
// that started it has given up. Without a limit, a request that hangs would block the guard's
// writes for good. A limit on the whole check would have to be long enough for a slow store, and
// all writes would fail for that long.
const checkRequestTimeout = 3 * time.Second

// sharedCheck is a run of Check for which several calls can wait.
type sharedCheck struct {
	cancel   context.CancelFunc
	answered chan struct{} // signals that a request has ended
	done     chan struct{}

	// Set before done is closed.
	err       error
	abandoned bool // checkRequestTimeout has passed, so err says nothing about the store
}

// cancelIfStalled cancels c if no request ends for checkRequestTimeout. It blocks until then, or
// until c is done.
func (c *sharedCheck) cancelIfStalled() {
	for {
		select {
		case <-c.answered:
		case <-c.done:
			return
		case <-time.After(checkRequestTimeout):
			c.cancel()
			return
		}
	}
}

// watchedStore signals the end of each request that Check makes, and reports the failed writes,
// which Check retries.
type watchedStore struct {
	Store
	answered    chan<- struct{}
	noteFailure func(error)
}

func (s watchedStore) signal() {
	select {
	case s.answered <- struct{}{}:
	default:
	}
}

func (s watchedStore) Get(ctx context.Context, name Name) (Object, error) {
	defer s.signal()
	return s.Store.Get(ctx, name)
}

func (s watchedStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	defer s.signal()
	etag, err := s.Store.PutIf(ctx, name, body, match)
	// Most writes of a check are meant to fail their precondition.
	if err != nil && !errors.Is(err, ErrPreconditionFailed) && ctx.Err() == nil {
		s.noteFailure(err)
	}
	return etag, err
}

func (s watchedStore) Remove(ctx context.Context, name Name) error {
	defer s.signal()
	return s.Store.Remove(ctx, name)
}

// checkStore waits for Check unless the store has passed it. After a failure, the next call starts
// another check, because the cause may be an outage.
//
// The check outlives a caller that gives up. It takes more requests than a write, so a program
// whose deadlines suit a write would otherwise never finish a check, and never write.
func (g *Guard) checkStore(ctx context.Context) error {
	for !g.checked.Load() {
		if ctx.Err() != nil {
			return contextError(ctx)
		}
		check, started := g.joinCheck(ctx)
		select {
		case <-check.done:
			if check.err != nil && !check.abandoned {
				return check.err
			}
		case <-ctx.Done():
			if started {
				go check.cancelIfStalled()
			}
			return g.unfinishedCheckError(ctx)
		}
	}
	return nil
}

// unfinishedCheckError returns the error for a call whose ctx has ended while it waited for a
// check. A failing check can take longer than every caller waits, so the error quotes the last
// failure. It does not wrap that failure, which need not be the result of this check.
func (g *Guard) unfinishedCheckError(ctx context.Context) error {
	err := fmt.Errorf("check of the store: %w", contextError(ctx))
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.checkFailure == nil {
		return err
	}
	return fmt.Errorf("%w (last failure: %v)", err, g.checkFailure)
}

// noteCheckFailure records the failure of a check, or of one of its writes.
func (g *Guard) noteCheckFailure(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.checkFailure = err
}

// joinCheck returns the check that is running or has passed. If there is none, it starts one.
func (g *Guard) joinCheck(ctx context.Context) (_ *sharedCheck, started bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.checking != nil {
		return g.checking, false
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	g.checking = &sharedCheck{cancel: cancel, answered: make(chan struct{}, 1), done: make(chan struct{})}
	go g.runCheck(ctx, g.checking)
	return g.checking, true
}

// runCheck runs check, and publishes its result.
func (g *Guard) runCheck(ctx context.Context, check *sharedCheck) {
	defer close(check.done)
	defer check.cancel()
	defer func() {
		if p := recover(); p != nil { // no caller can recover a panic on this goroutine
			check.err = fmt.Errorf("objectfence: check of the store: panic: %v\n%s", p, debug.Stack())
		}
		if check.err != nil && !check.abandoned {
			g.noteCheckFailure(check.err)
		}
		if !g.checked.Load() {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.checking = nil
		}
	}()
	check.err = Check(ctx, watchedStore{g.store, check.answered, g.noteCheckFailure})
	check.abandoned = ctx.Err() != nil
	g.checked.Store(check.err == nil)
}

// checkPreconditions makes two writes that must succeed, and four that must fail. Each has a random
// body, which yields a new ETag.
func checkPreconditions(ctx context.Context, store Store) error {
	name := newCheckName()
	// Read first, because some servers create a mistyped bucket on the first write.
	if _, err := store.Get(ctx, name); err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	body := newCheckBody()
	if err := putOnce(ctx, store, name, body, Absent); err != nil {
		return fmt.Errorf("create: %w", err)
	}
	defer removeCheckObject(ctx, store, name)
	created, err := store.Get(ctx, name)
	if err != nil {
		return err
	}
	if !bytes.Equal(created.Body, body) {
		// The AWS SDK frames an upload to append a checksum. Some servers store the frames.
		return fmt.Errorf("%w: wrote %q, but read back %.128q; if an S3 server has added lines, "+
			"set AWS_REQUEST_CHECKSUM_CALCULATION=when_required", ErrCorrupt, body, created.Body)
	}

	mustFail := func(desc string, target func() Name, match ETag) error {
		return retry(ctx, func() (done bool, err error) {
			written := target()
			_, err = store.PutIf(ctx, written, newCheckBody(), match)
			switch {
			case err == nil:
				removeCheckObject(ctx, store, written)
				return true, fmt.Errorf("%w: %s succeeded", ErrNoConditionalWrites, desc)
			case errors.Is(err, ErrPreconditionFailed):
				return true, nil
			}
			return isRejection(ctx, err), fmt.Errorf("%s: %w", desc, err)
		})
	}
	existing := func() Name { return name }
	if err := mustFail("duplicate create", existing, Absent); err != nil {
		return err
	}
	if err := mustFail("replace with wrong ETag", existing, ETag(`"`+newID()+`"`)); err != nil {
		return err
	}
	// Each attempt needs a new name. If a faulty store created the object and its response was
	// lost, a second attempt on that object would fail its precondition, and the store would pass.
	if err := mustFail("replace of a missing object", newCheckName, created.ETag); err != nil {
		return err
	}
	if err := putOnce(ctx, store, name, newCheckBody(), created.ETag); err != nil {
		return fmt.Errorf("replace: %w", err)
	}
	return mustFail("replace with outdated ETag", existing, created.ETag)
}

func newCheckName() Name { return CheckName + Name("."+newID()) }

func newCheckBody() []byte { return []byte(newID() + "\n") }

// removeCheckObject ignores a failure, because a writer needs no right to delete.
func removeCheckObject(ctx context.Context, store Store, name Name) {
	_ = retry(ctx, func() (done bool, err error) {
		err = store.Remove(ctx, name)
		return err == nil || isRejection(ctx, err), err
	})
}
