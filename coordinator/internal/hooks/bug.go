package hooks

import "sync/atomic"

// PanicOnBug makes a coordinator panic when it detects a bug of its own, which it otherwise
// only logs. This repository's tests set it. An application cannot, not even in its tests.
var PanicOnBug atomic.Bool
