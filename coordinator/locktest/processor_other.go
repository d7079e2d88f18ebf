//go:build !race || go1.27

package locktest

const bubbleNeedsOneProcessor = false
