package sqlfence

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Resources are hashed into buckets. The floor of a bucket is the highest token that was pruned
// from it, and counts as the fence of each of its resources that has no row. Pruning thus never
// lowers a fence, whichever rows it chooses. Clocks affect only that choice.
//
// A transaction that creates a fence row must compare its token with the latest floor. Suppose that
// holder 33 takes a snapshot, holder 34 writes, and the row is pruned. Holder 33 can now insert the
// row, and its snapshot has the old floor. So after the insert, it reads the floor with a share
// lock. If pruning has updated the floor's row since the snapshot, that is a conflict, even for
// holder 35, whose snapshot would lack the write of 34.
//
// That lock is the reason for the buckets. A busy service would always hold a share lock on a
// single floor. Pruning would either never get its turn, or make all new keys wait behind it.

const (
	// floorBuckets is the number of rows in palisade_floor. It is part of the schema, as is the
	// hash.
	floorBuckets = 256
	// pruneBatchFences is the most fences that one transaction deletes.
	pruneBatchFences = 100
)

// MaxPruneRows is the most rows that one statement of [Guard.PruneFences] or [Guard.PruneReceipts]
// returns or deletes.
const MaxPruneRows = 1000

func bucketOf(resource string) int64 {
	return int64(crc32.ChecksumIEEE([]byte(resource)) % floorBuckets)
}

// PruneFences deletes the fences whose keys begin with prefix and that have not been used for
// olderThan. It returns how many it deleted, even on error. Call it periodically if you keep using
// new lock keys, such as "order/17". The prefix is compared byte by byte, and has no wildcards. The
// empty prefix matches all keys.
//
// It is safe beside running transactions and other calls of PruneFences. Above read committed, it
// can cause a retryable conflict for a transaction that fences a new key at the same time.
//
// A stale holder is still rejected afterwards, whatever the clocks say, because a resource without
// a fence rejects tokens below those that were pruned, even outside prefix. That can also reject a
// lease that is still held, if it was requested more than olderThan ago and its key has no fence.
// So choose olderThan well above the life of the leases under prefix, such as a week. Keep the key
// of a longer lease, such as a leader's, outside prefix, and call [Guard.Accept] once when that
// lease begins, so that the key has a fence.
//
// [Guard.DoConcurrent] records the use of a fence only once a minute. So if a key's last holder has
// called it, the fence is kept for up to a minute longer than olderThan.
//
// A fence is kept if its token is above [token.At] for the time olderThan ago, so that a token that
// was never issued cannot block new keys. Fences that are locked are left for the next call. The
// fences are hashed into 256 buckets, and a transaction that creates one locks its whole bucket
// against pruning.
//
// PruneFences reads the fences under prefix in pages, and deletes up to 100 rows in each
// transaction. It blocks until it is finished or ctx is done. It returns [token.ErrInvalid] if
// olderThan is below one millisecond, or prefix is neither empty nor a valid key.
func (g *Guard[Tx]) PruneFences(ctx context.Context, prefix string, olderThan time.Duration) (int64, error) {
	if err := guard.ValidatePrefix(prefix); err != nil {
		return 0, err
	}
	milliseconds, err := pruneMilliseconds(olderThan)
	if err != nil {
		return 0, err
	}
	maxToken := int64(token.At(time.Now().Add(-olderThan)))
	registeredMilliseconds := milliseconds + refreshInterval.Milliseconds()
	p := pruner[Tx]{Guard: g, prefix: prefix, prunable: []any{maxToken, milliseconds, registeredMilliseconds}}
	if err := p.run(ctx); err != nil {
		return p.deleted, fmt.Errorf("sqlfence: prune fences: %w", err)
	}
	return p.deleted, nil
}

// pruner is the state of one call of PruneFences.
type pruner[Tx any] struct {
	*Guard[Tx]
	prefix   string
	prunable []any                  // the arguments of the condition of that name in newQueries
	batches  [floorBuckets][]string // the resources to delete
	deleted  int64
}

func (p *pruner[Tx]) run(ctx context.Context) error {
	for from := p.prefix; ; {
		candidates, next, err := p.readPage(ctx, from)
		if err != nil {
			return err
		}
		for _, resource := range candidates {
			bucket := bucketOf(resource)
			p.batches[bucket] = append(p.batches[bucket], resource)
			if len(p.batches[bucket]) < pruneBatchFences {
				continue
			}
			if err := p.flush(ctx, bucket); err != nil {
				return err
			}
		}
		if next == "" {
			break
		}
		from = next
	}
	for bucket := range int64(floorBuckets) {
		if err := p.flush(ctx, bucket); err != nil {
			return err
		}
	}
	return nil
}

// readPage reads a page of fences that starts at the resource from. It returns those that can be
// pruned, and the start of the next page, or "" if no more resources have the prefix.
//
// Every schema orders resources by their bytes, so those with the prefix are adjacent. The query
// does not use LIKE, which has wildcards, and ignores case on SQLite.
func (p *pruner[Tx]) readPage(ctx context.Context, from string) (candidates []string, next string, err error) {
	err = p.retry(ctx, func() error {
		candidates = nil
		next = ""
		var rows int
		var resource string
		var prunable bool
		args := slices.Concat(p.prunable, []any{from, MaxPruneRows})
		return p.driver.Query(ctx, p.queries.listFences, args, []any{&resource, &prunable}, func() {
			rows++
			if !strings.HasPrefix(resource, p.prefix) {
				return
			}
			if rows == MaxPruneRows {
				next = resource
			} else if prunable {
				candidates = append(candidates, resource)
			}
		})
	})
	return candidates, next, err
}

// flush deletes the batch of a bucket in one transaction.
func (p *pruner[Tx]) flush(ctx context.Context, bucket int64) error {
	if len(p.batches[bucket]) == 0 {
		return nil
	}
	var deleted int64
	err := p.retryOwnTransaction(ctx, func(tx Conn) (err error) {
		deleted, err = p.deleteBatch(ctx, tx, bucket)
		return err
	})
	if err != nil {
		return err
	}
	p.deleted += deleted
	p.batches[bucket] = nil
	return nil
}

// deleteBatch skips locked rows. If it waited for a long transaction, others would wait for the
// rows that it has locked already.
func (p *pruner[Tx]) deleteBatch(ctx context.Context, tx Conn, bucket int64) (int64, error) {
	var floor int64
	locked, err := queryRow(ctx, tx, p.queries.tryLockFloor, []any{bucket}, &floor)
	if err != nil || !locked {
		return 0, err
	}

	// Check the condition again, because a fence may have been used since readPage.
	var resources, registered []string
	var resource string
	var highest, registeredToken int64
	args := slices.Concat(p.prunable, fillArgs(p.batches[bucket], pruneBatchFences))
	err = tx.Query(ctx, p.queries.tryLockPrunable, args, []any{&resource, &highest, &registeredToken}, func() {
		resources = append(resources, resource)
		floor = max(floor, highest)
		if registeredToken != 0 {
			registered = append(registered, resource)
		}
	})
	if err != nil || len(resources) == 0 {
		return 0, err
	}

	for _, resource := range registered {
		if err := unregister(ctx, p.database, tx, resource); err != nil {
			return 0, err
		}
	}
	if _, err := tx.Exec(ctx, p.queries.setFloor, floor, bucket); err != nil {
		return 0, err
	}
	for chunk := range slices.Chunk(resources, p.queries.deletedFences) {
		if _, err := tx.Exec(ctx, p.queries.deleteFences, fillArgs(chunk, p.queries.deletedFences)...); err != nil {
			return 0, err
		}
	}
	return int64(len(resources)), nil
}

// fillArgs repeats resources to fill n arguments, so that all batches use one prepared statement.
func fillArgs(resources []string, n int) []any {
	args := make([]any, n)
	for i := range args {
		args[i] = resources[i%len(resources)]
	}
	return args
}

// pruneMilliseconds rounds age up, so that nothing is pruned early.
func pruneMilliseconds(age time.Duration) (int64, error) {
	if age < time.Millisecond {
		return 0, fmt.Errorf("%w: age %v is less than a millisecond", token.ErrInvalid, age)
	}
	return (age - 1).Milliseconds() + 1, nil
}
