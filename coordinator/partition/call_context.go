package partition

import "context"

// A callContext is the context of local. It has the caller's values, but not its cancellation.
// Otherwise any caller that disconnects could interrupt a write, and make the partition load again.
type callContext struct {
	context.Context                 // server.calls
	values          context.Context // from context.WithoutCancel
}

// callKey is the key of a value that only a callContext has.
type callKey struct{}

func (c *callContext) Value(key any) any {
	if key == (callKey{}) {
		return c
	}
	if value := c.values.Value(key); value != nil {
		return value
	}
	return c.Context.Value(key) // context.Cause finds its value here
}
