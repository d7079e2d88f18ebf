package bridge

import "log/slog"

// The types in this file let an observer of this repository take part in Open and Connect. The
// observer embeds one, under an unexported alias. Their methods are unexported, so they add nothing to
// its public API, and they are promoted to an application's type that embeds the observer in turn.

// OnOpen receives the *coordinator.Coordinator just before Open or Connect returns it. It must not block.
type OnOpen func(coordinator any)

func (f OnOpen) opened(coordinator any) { f(coordinator) }

// NotifyOpen calls the OnOpen that observer embeds, if any.
func NotifyOpen(observer, coordinator any) {
	if o, ok := observer.(interface{ opened(any) }); ok {
		o.opened(coordinator)
	}
}

// OnLogger receives the configuration's Logger, which may be nil, before the first event. It must not block.
type OnLogger func(*slog.Logger)

func (f OnLogger) loggerConfigured(logger *slog.Logger) { f(logger) }

// NotifyLogger calls the OnLogger that observer embeds, if any.
func NotifyLogger(observer any, logger *slog.Logger) {
	if o, ok := observer.(interface{ loggerConfigured(*slog.Logger) }); ok {
		o.loggerConfigured(logger)
	}
}
