package driver

import (
	"context"
	"errors"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A DelayDialer makes connections that behave as if their link had a delay in each direction. It
// suits protocols whose client sends each request in one write, and then waits for the answer.
//
// Each write waits for the time of a whole round trip, and reads are not delayed. Neither side can
// tell that from a delay in each direction: the client gets its answer at the same time, and the
// server gets the next request equally long after its answer. Unlike a proxy, this adds no copying
// and only one wakeup, so it takes little CPU time from the systems that are measured.
type DelayDialer struct{ Delay time.Duration }

// DialContext is like that of net.Dialer. The dial itself is not delayed.
func (d DelayDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil || d.Delay == 0 {
		return conn, err
	}
	timer, err := newPreciseTimer()
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &delayedConn{Conn: conn, timer: timer, roundTrip: 2 * d.Delay}, nil
}

type delayedConn struct {
	net.Conn
	timer     *preciseTimer
	roundTrip time.Duration
}

func (c *delayedConn) Write(data []byte) (int, error) {
	if err := c.timer.sleep(c.roundTrip); err != nil {
		return 0, err
	}
	return c.Conn.Write(data)
}

func (c *delayedConn) Close() error {
	c.timer.close()
	return c.Conn.Close()
}

// A preciseTimer lets one goroutine at a time sleep for a fraction of a millisecond.
//
// time.Sleep can be a millisecond late, because an idle Go process waits in epoll, whose timeout is
// in whole milliseconds. A timerfd ends that wait on time.
type preciseTimer struct{ file *os.File }

func newPreciseTimer() (*preciseTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("timerfd_create", err)
	}
	return &preciseTimer{os.NewFile(uintptr(fd), "timer")}, nil
}

// sleep blocks for d, or until the timer is closed.
func (t *preciseTimer) sleep(d time.Duration) error {
	if d <= 0 {
		return nil // a timerfd that is set to zero never expires
	}
	raw, err := t.file.SyscallConn()
	if err != nil {
		return err
	}
	var setErr error
	err = raw.Control(func(fd uintptr) {
		setting := unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}
		setErr = unix.TimerfdSettime(int(fd), 0, &setting, nil)
	})
	if err := errors.Join(err, setErr); err != nil {
		return err
	}
	var expirations [8]byte
	_, err = t.file.Read(expirations[:])
	return err
}

func (t *preciseTimer) close() { _ = t.file.Close() }
