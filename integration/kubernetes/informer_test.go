//go:build manual

package kubernetes

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	v1 "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"
)

// An informer is client-go's, on the counter of one namespace. It fails the test if it gets an
// error, or misses or repeats a count.
type informer struct {
	counter *counter
	seen    atomic.Int64
	// requests counts lists and watches. An informer hides a broken watch by asking again, so only
	// this shows one.
	requests atomic.Int64
}

// inform starts n informers, spread over the counters, and waits until they have listed. They run
// until the test ends.
func (p *plane) inform(t *testing.T, n int, counters []*counter) (informers []*informer) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for i := range n {
		in := &informer{counter: counters[i%len(counters)]}
		in.seen.Store(-1)
		namespace := in.counter.namespace
		source := cache.NewFilteredListWatchFromClient(
			p.RESTClient(),
			"configmaps",
			namespace,
			func(o *meta.ListOptions) {
				in.requests.Add(1)
				o.TimeoutSeconds = nil // or the watch would end by itself after five minutes
			},
		)
		shared := cache.NewSharedInformer(source, &v1.ConfigMap{}, 0)
		must(t, shared.SetWatchErrorHandlerWithContext(func(ctx context.Context, _ *cache.Reflector, err error) {
			if ctx.Err() == nil {
				t.Errorf("an informer of %s: %v", namespace, err)
			}
		}))
		_, err := shared.AddEventHandler(cache.ResourceEventHandlerFuncs{
			AddFunc:    func(object any) { in.seen.Store(countOf(object.(*v1.ConfigMap))) },
			DeleteFunc: func(any) { t.Errorf("an informer of %s has lost its counter", namespace) },
			UpdateFunc: func(_, object any) {
				count := countOf(object.(*v1.ConfigMap))
				if last := in.seen.Swap(count); count != last+1 {
					t.Errorf("an informer of %s got count %d after %d", namespace, count, last)
				}
			},
		})
		must(t, err)
		running.Go(func() { shared.RunWithContext(t.Context()) })
		informers = append(informers, in)
	}
	awaitInformed(t, informers, 0)
	return informers
}

// awaitInformed waits until each informer has seen the present count of its counter, and that
// many more.
func awaitInformed(t *testing.T, informers []*informer, more int64) {
	t.Helper()
	want := map[*informer]int64{}
	for _, in := range informers {
		want[in] = in.counter.acknowledged.Load() + more
	}
	eventually(t, func(context.Context) error {
		if t.Failed() { // a writer may have given up
			t.FailNow()
		}
		for in, count := range want {
			if seen := in.seen.Load(); seen < count {
				return fmt.Errorf("an informer of %s is at count %d, want %d", in.counter.namespace, seen, count)
			}
		}
		return nil
	})
}

func requestsOf(informers []*informer) (sum int64) {
	for _, in := range informers {
		sum += in.requests.Load()
	}
	return sum
}
