package partition_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
)

// BenchmarkJoin measures the CPU time of all processes, and the messages of the clients, while a
// fourth process takes its share. Ten times the partitions should cost at most 15 times as much.
func BenchmarkJoin(b *testing.B) {
	for _, count := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprint(count), func(b *testing.B) { benchmarkJoin(b, count) })
	}
}

// BenchmarkDoLocal measures an empty call in a process that serves every partition. The count
// should make no difference.
func BenchmarkDoLocal(b *testing.B) {
	for _, count := range []int{64, partition.MaxCount} {
		b.Run(fmt.Sprint(count), func(b *testing.B) { benchmarkDoLocal(b, count) })
	}
}

func benchmarkDoLocal(b *testing.B, count int) {
	cluster := locktest.New(b, 1)
	set := partition.New(cluster.Node(1).Coordinator(), "{orders}", count) // all in one group
	router := partition.NewRouter[*state](set)
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	var serving atomic.Int64
	running.Go(func() {
		_ = set.Run(b.Context(), "", func(ctx context.Context, _ int, lease *coordinator.Lease) error {
			serving.Add(1)
			return router.Serve(ctx, lease, nil)
		})
	})
	testutil.Poll(b, "all partitions", func() bool { return serving.Load() == int64(count) })

	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprint("account/", i)
	}
	forward := func(context.Context, partition.Owner) error { return partition.ErrNotOwner }
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if err := router.Do(b.Context(), keys[i%len(keys)], doNothing, forward); err != nil {
			b.Fatal(err)
		}
	}
}

func benchmarkJoin(b *testing.B, count int) {
	cluster := locktest.New(b, 1)
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	var owned [4]atomic.Int64
	var clients [len(owned)]*locktest.Node
	for i := range clients {
		clients[i] = cluster.AddClient()
	}
	start := func(ctx context.Context, i int) {
		set := partition.New(clients[i].Coordinator(), "orders", count)
		running.Go(func() {
			_ = set.Run(ctx, "", func(ctx context.Context, _ int, _ *coordinator.Lease) error {
				owned[i].Add(1)
				defer owned[i].Add(-1)
				<-ctx.Done()
				return nil
			})
		})
	}
	awaitEven := func(processes int) {
		require.NoError(b, cluster.Await(b.Context(), "even shares", func() bool {
			total := 0
			for i := range processes {
				share := int(owned[i].Load())
				if share < count/processes {
					return false
				}
				total += share
			}
			return total == count
		}))
	}
	messages := func() (n uint64) {
		for _, client := range clients {
			n += cluster.Traffic(client.ID(), 1).Sent + cluster.Traffic(1, client.ID()).Sent
		}
		return n
	}
	for i := range 3 {
		start(b.Context(), i)
	}

	var cpu time.Duration
	var sent uint64
	for b.Loop() {
		awaitEven(3)
		cpuBefore := testutil.CPUTime()
		sentBefore := messages()
		ctx, stop := context.WithCancel(b.Context())
		start(ctx, 3)
		awaitEven(4)
		cpu += testutil.CPUTime() - cpuBefore
		sent += messages() - sentBefore
		stop()
	}
	b.ReportMetric(0, "ns/op") // includes the time to leave again
	b.ReportMetric(cpu.Seconds()*1000/float64(b.N), "cpu-ms/join")
	b.ReportMetric(float64(sent)/float64(b.N), "messages/join")
}
