package suite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

var errNoConnector = &UnsupportedError{"measured only for Palisade clients"}

// A connectFunc is driver.Connector.Connect or OpenSpare.
type connectFunc func(driver.Connector, context.Context) (loadgen.Locker, error)

func connectAndHold(ctx context.Context, c driver.Connector, connect connectFunc, key string) (loadgen.Locker, error) {
	client, err := connect(c, ctx)
	if err != nil {
		return nil, err
	}
	if err := client.Acquire(ctx, []string{key}); err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return client, nil
}

// measureIdleHolders measures the members' resource use while processes only renew leases.
func measureIdleHolders(ctx context.Context, t Trial, connect connectFunc) (v Values, err error) {
	c, ok := t.Cluster.(driver.Connector)
	if !ok {
		return nil, errNoConnector
	}
	empty, err := c.Stats(ctx)
	if err != nil {
		return nil, err
	}
	var clients []loadgen.Locker
	defer func() {
		for _, client := range clients {
			err = errors.Join(err, client.Release(ctx), client.Close()) // Release reports a lost lease
		}
	}()
	// See holders.connect.
	start, interval := time.Now(), min(renewalInterval, t.Settle)/time.Duration(t.Holders)
	for i := range t.Holders {
		if err := sleep(ctx, time.Duration(i)*interval-time.Since(start)); err != nil {
			return nil, err
		}
		client, err := connectAndHold(ctx, c, connect, fmt.Sprint("holders/", i))
		if err != nil {
			return nil, err
		}
		clients = append(clients, client)
	}
	if v, err = idle(0).Measure(ctx, t); err != nil {
		return nil, err
	}
	full, err := c.Stats(ctx)
	if err != nil {
		return nil, err
	}
	holders := float64(t.Holders)
	v.set(Holders, holders)
	for i, s := range full {
		heap := float64(s.Heap) / (1 << 20)
		v[Heap.Name] += heap
		v[Memory.Name] += heap + float64(s.Stacks)/(1<<20)
		v.setMax(HeapLargest, heap)
		v[HeapPerClient.Name] += heapGrowth(empty[i], s) / holders
		v[StacksPerClient.Name] += (float64(s.Stacks) - float64(empty[i].Stacks)) / holders
	}
	return v, nil
}

// maxSpares limits Trial.Holders in the spares workload.
const maxSpares = 200

// spares compares what spares and clients cost the members.
func spares() Workload {
	return Workload{
		Name:        "spares",
		Description: "CPU and memory use of the members while spares hold one lease each, relative to as many clients",
		Exclusive:   true,
		Measure:     measureSpares,
	}
}

func measureSpares(ctx context.Context, t Trial) (Values, error) {
	t.Holders = min(t.Holders, maxSpares)
	clients, err := measureIdleHolders(ctx, t, driver.Connector.Connect)
	if err != nil {
		return nil, err
	}
	v, err := measureIdleHolders(ctx, t, driver.Connector.OpenSpare)
	if err != nil {
		return nil, err
	}
	perHolder := func(v Values) float64 { return v[HeapPerClient.Name] + v[StacksPerClient.Name] }
	v.setRatio(CPUByClients, v[CPU.Name], clients[CPU.Name])
	v.setRatio(MemoryByClients, v[Memory.Name], clients[Memory.Name])
	v.setRatio(GrowthByClients, perHolder(v), perHolder(clients))
	return v, nil
}
