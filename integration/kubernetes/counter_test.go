//go:build manual

package kubernetes

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"

	"flotilla/integration/internal/testbed"
)

// A counter is the only config map of a namespace. One writer increments it.
type counter struct {
	namespace    string
	acknowledged atomic.Int64
}

func (p *plane) createCounters(t *testing.T, n int) (counters []*counter) {
	for i := range n {
		c := &counter{namespace: fmt.Sprint("counter-", i)}
		must(t, p.fill(t.Context(), "counter", c.namespace, 0, 1))
		counters = append(counters, c)
	}
	return counters
}

// countOf returns 0 for a config map that was never incremented.
func countOf(m *v1.ConfigMap) int64 {
	count, _ := strconv.ParseInt(m.Data["count"], 10, 64)
	return count
}

// increment demands the last acknowledged count from a consistent list, and writes the next. It
// turns off client-go's retries, which would hide errors.
func (c *counter) increment(ctx context.Context, p *plane) error {
	var list v1.ConfigMapList
	err := p.RESTClient().Get().Namespace(c.namespace).Resource("configmaps").MaxRetries(0).Do(ctx).Into(&list)
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}

	count := c.acknowledged.Load()
	if len(list.Items) != 1 || countOf(&list.Items[0]) != count {
		return fmt.Errorf("count %d was acknowledged, but the list has %v", count, list.Items)
	}

	m := &list.Items[0]
	m.Data["count"] = strconv.FormatInt(count+1, 10)
	put := p.RESTClient().Put().Namespace(c.namespace)
	if err := put.Resource("configmaps").Name(m.Name).Body(m).MaxRetries(0).Do(ctx).Error(); err != nil {
		return fmt.Errorf("update: %w", err)
	}
	c.acknowledged.Add(1)
	return nil
}

// keepCounting increments each counter through the API servers in turn, until stop is called. Any
// error fails the test.
func keepCounting(t *testing.T, counters []*counter, planes ...*plane) (stop func()) {
	const interval = 200 * time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	var increments atomic.Int64
	for i, c := range counters {
		writers.Go(func() {
			// spreads the writes, so that some meet a short pause
			testbed.Sleep(ctx, interval*time.Duration(i)/time.Duration(len(counters)))
			for turn := i; testbed.Sleep(ctx, interval); turn++ {
				if err := c.increment(context.WithoutCancel(ctx), planes[turn%len(planes)]); err != nil {
					t.Errorf("%s: %v", c.namespace, err)
					return
				}
				increments.Add(1)
			}
		})
	}

	stop = sync.OnceFunc(func() {
		cancel()
		writers.Wait()
		t.Log(increments.Load(), "increments")
	})
	t.Cleanup(stop)
	return stop
}
