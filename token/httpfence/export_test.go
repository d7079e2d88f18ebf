package httpfence

// Callers returns the number of requests that hold or wait for resource.
func (g *Guard) Callers(resource string) int { return g.locks.Callers(resource) }

var WithDefaults = Config.withDefaults
