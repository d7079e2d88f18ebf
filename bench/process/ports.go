package process

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// This range is below the ephemeral ports, so an outgoing connection cannot take
// a port before its server listens.
const (
	minPort         = 10_000
	maxPort         = 30_000
	maxPortAttempts = 100
)

// Ports is a block of consecutive loopback ports. A listener on the preceding
// port marks the block as reserved for other callers of ReservePorts.
type Ports struct {
	guard net.Listener
	first int
}

// ReservePorts finds and reserves count unused ports.
func ReservePorts(count int) (*Ports, error) {
	var last error
	for range maxPortAttempts {
		first := minPort + (count+1)*rand.IntN((maxPort-minPort)/(count+1))
		guard, err := net.Listen("tcp", loopback(first))
		if err != nil {
			last = err
			continue
		}
		last = checkFree(first+1, count)
		if last == nil {
			return &Ports{guard, first + 1}, nil
		}
		_ = guard.Close()
	}
	return nil, fmt.Errorf("no free ports after %d tries: %w", maxPortAttempts, last)
}

func checkFree(first, count int) error {
	for port := first; port < first+count; port++ {
		listener, err := net.Listen("tcp", loopback(port))
		if err != nil {
			return err
		}
		_ = listener.Close()
	}
	return nil
}

// Port returns the port with zero-based index i.
func (p *Ports) Port(i int) int { return p.first + i }

// Address returns port i as host:port.
func (p *Ports) Address(i int) string { return loopback(p.Port(i)) }

// Free releases the reservation.
func (p *Ports) Free() { _ = p.guard.Close() }

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
