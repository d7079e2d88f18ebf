package objectfence

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// An archived receipt proves a write only if the pointer includes that write. Otherwise:
//
//  1. A job has written 100 items when the store is backed up, and then writes 200 more.
//  2. An operator copies the backup over the store. The pointer returns to item 100, but the
//     receipts that were archived since then remain.
//  3. The job runs again, finds those receipts, and skips items that the content lacks.
//
// Receipts are archived in order. So if any receipt is newer than a pointer, the pointer's own
// newest receipt has been archived too, and one Get finds that copy.

// checkNotRestored returns ErrCorrupt if the archive is ahead of p, and p is still current. found
// is the archived receipt of the key that the caller has looked up, or nil if there is none.
func (g *Guard) checkNotRestored(ctx context.Context, p pointer, found *archivedReceipt) error {
	ahead, since, err := g.archiveIsAhead(ctx, p, found)
	if err != nil || !ahead {
		return err
	}
	latest, err := g.read(ctx, p.Resource)
	if err != nil {
		return err
	}
	if latest.newest().ID != p.newest().ID {
		return nil // other writers have added receipts since p was read
	}
	remedy := fmt.Sprintf("delete the objects %s*", receiptPrefix(p.Resource))
	if len(p.Operations) > 0 {
		// A backup can hold receipts that are newer than its own pointer. Only their times identify
		// those. The times come from different clocks, so the remedy uses them for nothing else.
		remedy += fmt.Sprintf(` that the backup lacks; if it was taken during writes, `+
			`also delete those whose field "archived" is %s or later`, since.Format(time.RFC3339Nano))
	}
	return fmt.Errorf("%w: the receipts of %.64q are newer than its pointer, so writes that a restore has undone "+
		"would be skipped: %s", ErrCorrupt, p.Resource, remedy)
}

// archiveIsAhead reports whether the archive shows a write that came after all receipts of p. If
// so, since is the time at which the newest receipt of p was archived, or zero if p has none.
func (g *Guard) archiveIsAhead(ctx context.Context, p pointer, found *archivedReceipt) (ahead bool, since time.Time, _ error) {
	if len(p.Operations) == 0 {
		// A receipt leaves the pointer only to make room for another, so p has no archive.
		return found != nil, time.Time{}, nil
	}
	newest := p.newest()
	archived, err := g.readArchived(ctx, p.Resource, receiptName(p.Resource, newest.ID))
	switch {
	case errors.Is(err, ErrNotFound):
		return false, time.Time{}, nil
	case err != nil:
		return false, time.Time{}, err
	case archived.Followed:
		// Ignore the copy's token, because ResetFence may have lowered it after the backup.
		return true, archived.Archived, nil
	case archived.Token < newest.Token:
		// The copy is of an earlier write, which a release that ignores the archive has repeated.
		return false, time.Time{}, nil
	}
	// Version 0.2.0 wrote the copy, so it alone proves nothing. That version can keep one receipt,
	// which it archives before each swap, and that swap may have failed.
	return found != nil && found.isAfter(archived), archived.Archived, nil
}

// isAfter reports whether r left the pointer after other. It compares the tokens too, because the
// times can come from different clocks.
func (r archivedReceipt) isAfter(other archivedReceipt) bool {
	return r.Token >= other.Token && r.Archived.After(other.Archived)
}
