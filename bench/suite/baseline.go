package suite

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// This file measures the costs underlying any replicated lock on this
// machine: a disk sync, a loopback round trip and a record synced by three processes.

// The system and workload names under which Disk and Loopback are reported.
const (
	MachineSystem   = "machine"
	MachineWorkload = "baseline"
)

const (
	recordBytes = 256      // about one log entry with one acquire
	fileBytes   = 64 << 20 // preallocated, as in a write-ahead log
)

// MeasureDisk measures fdatasync latency after small appends to a file in dir.
func MeasureDisk(dir string, t Trial) (v Values, err error) {
	f, err := os.Create(filepath.Join(dir, "syncs"))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, fileBytes); err != nil {
		return nil, fmt.Errorf("fallocate: %w", err)
	}
	var h loadgen.Histogram
	record := make([]byte, recordBytes)
	end := loadgen.Now().Add(t.Duration)
	for start := loadgen.Now(); start < end; start = loadgen.Now() {
		if _, err := f.Write(record); err != nil {
			return nil, err
		}
		if err := unix.Fdatasync(int(f.Fd())); err != nil {
			return nil, fmt.Errorf("fdatasync: %w", err)
		}
		h.Add(loadgen.Now().Sub(start))
	}
	return Values{
		SyncP50.Name: Milliseconds(h.Quantile(0.5)),
		SyncP99.Name: Milliseconds(h.Quantile(0.99)),
	}, nil
}

// MeasureLoopback measures TCP round-trip latency on the loopback interface, both as it is and with
// LinkDelay. The latter shows how precise that delay is on this machine.
func MeasureLoopback(t Trial) (Values, error) {
	plain, err := measureRoundTrips(t, 0)
	if err != nil {
		return nil, err
	}
	delayed, err := measureRoundTrips(t, LinkDelay)
	if err != nil {
		return nil, err
	}
	return Values{
		RoundTripP50.Name:       Milliseconds(plain.Quantile(0.5)),
		RoundTripP99.Name:       Milliseconds(plain.Quantile(0.99)),
		RemoteRoundTripP50.Name: Milliseconds(delayed.Quantile(0.5)),
	}, nil
}

// measureRoundTrips sends records to an echo server, with the given delay in each direction.
func measureRoundTrips(t Trial, delay time.Duration) (*loadgen.Histogram, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	go echo(listener)
	conn, err := driver.DelayDialer{Delay: delay}.DialContext(context.Background(), "tcp", listener.Addr().String())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var h loadgen.Histogram
	record := make([]byte, recordBytes)
	end := loadgen.Now().Add(t.Duration)
	for start := loadgen.Now(); start < end; start = loadgen.Now() {
		if _, err := conn.Write(record); err != nil {
			return nil, err
		}
		if _, err := io.ReadFull(conn, record); err != nil {
			return nil, err
		}
		h.Add(loadgen.Now().Sub(start))
	}
	return &h, nil
}

// echo accepts one connection and echoes its input until it is closed.
func echo(listener net.Listener) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	_, _ = io.Copy(conn, conn)
}

// Baseline is a baseline that takes turns with the lock systems in some workloads.
type Baseline struct {
	driver.Driver
	// workloads holds what the baseline runs, by the name of the workload that it joins.
	workloads map[string]Workload
}

// Baselines returns the baselines.
func Baselines() []Baseline {
	busyByName := map[string]Workload{}
	for _, w := range BusyWorkloads() {
		busyByName[w.Name] = w
	}
	return []Baseline{
		{driver.Floor{}, map[string]Workload{"own-1": Own(1)}},
		{driver.None{}, busyByName},
	}
}

// Adapt returns what the baseline runs in place of w, under the name of w. It returns false
// if the baseline takes no turns in w.
func (s Baseline) Adapt(w Workload) (Workload, bool) {
	replacement, ok := s.workloads[w.Name]
	w.Workers, w.Measure = replacement.Workers, replacement.Measure
	return w, ok
}
