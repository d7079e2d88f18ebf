package gooselock

import (
	"context"
	"reflect"
)

// CancelOnLoss returns a copy of parent to pass to a provider's methods. It is canceled if a
// Locker loses the lease that it acquired for such a call, with the lease's error as the cause.
// goose then rolls back its current transaction and starts no further migration.
//
// Call the returned function to free the context's resources; it does not release the lease.
func CancelOnLoss(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	return &lossContext{context.WithValue(ctx, cancelKey{}, cancel)}, func() { cancel(nil) }
}

// lossContext marks the result of CancelOnLoss among the parents of a context.
type lossContext struct{ context.Context }

type cancelKey struct{}

// maxContextDepth ends the search of cancelFuncOf in a context that refers to itself.
const maxContextDepth = 1000

// cancelFuncOf returns the function of CancelOnLoss that cancels ctx, or nil.
//
// The value alone proves nothing, because WithoutCancel keeps values. Neither does a Done channel,
// because WithTimeout(WithoutCancel(ctx), d) has one. So cancelFuncOf follows the parents, as far
// as it can find them, and looks for one that is never canceled.
func cancelFuncOf(ctx context.Context) context.CancelCauseFunc {
	cancel, _ := ctx.Value(cancelKey{}).(context.CancelCauseFunc)
	for range maxContextDepth {
		if _, found := ctx.(*lossContext); found || ctx == nil {
			break
		}
		if ctx.Done() == nil {
			return nil
		}
		ctx = parentOf(ctx)
	}
	return cancel
}

// parentOf returns the context that ctx embeds, as those of package context do, or nil.
func parentOf(ctx context.Context) context.Context {
	v := reflect.Indirect(reflect.ValueOf(ctx))
	if v.Kind() != reflect.Struct {
		return nil
	}
	field, _ := v.Type().FieldByName("Context")
	if field.Type != reflect.TypeFor[context.Context]() {
		return nil
	}
	embedded, err := v.FieldByIndexErr(field.Index)
	if err != nil || !embedded.CanInterface() {
		return nil
	}
	parent, _ := embedded.Interface().(context.Context)
	return parent
}
