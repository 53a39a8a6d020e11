//go:build manual

package kubernetes

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"flotilla/integration/etcd/rig"
)

// A label tells the test's config maps from those of Kubernetes.
const ownerLabel = "owner"

// created accepts that an object exists: an earlier try with an unknown outcome has made it.
func created[T any](_ T, err error) error {
	if errors.IsAlreadyExists(err) {
		return nil
	}
	return err
}

// fill creates a namespace and n config maps of 1 KiB in it, named from first on.
func (p *plane) fill(ctx context.Context, owner, namespace string, first, n int) error {
	err := rig.Eventually(ctx, func(ctx context.Context) error {
		return created(p.Namespaces().Create(
			ctx, &v1.Namespace{ObjectMeta: meta.ObjectMeta{Name: namespace}}, meta.CreateOptions{},
		))
	})
	for i := first; i < first+n && err == nil; i++ {
		object := &v1.ConfigMap{
			ObjectMeta: meta.ObjectMeta{Name: strconv.Itoa(i), Labels: map[string]string{ownerLabel: owner}},
			Data:       map[string]string{"text": strings.Repeat("x", 1024)},
		}
		err = rig.Eventually(ctx, func(ctx context.Context) error {
			return created(p.ConfigMaps(namespace).Create(ctx, object, meta.CreateOptions{}))
		})
	}
	return err
}

// additions returns the events of fill.
func additions(n int) (events []string) {
	for i := range n {
		events = append(events, fmt.Sprint("ADDED ", i))
	}
	return events
}

// expect watches a namespace from a version on, and demands exactly these events, with rising
// versions. If the API server ends the watch, it is resumed.
func (p *plane) expect(ctx context.Context, namespace, from string, events []string) error {
	last, err := strconv.Atoi(from)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, 3*rig.Timeout)
	defer cancel()
	for {
		w, err := p.ConfigMaps(namespace).Watch(ctx, meta.ListOptions{
			ResourceVersion:     strconv.Itoa(last),
			AllowWatchBookmarks: true,
		})
		if err != nil {
			return fmt.Errorf("%s: waiting for %s: %w", namespace, events[0], err)
		}

		for e := range w.ResultChan() {
			if e.Type == watch.Error {
				if err := errors.FromObject(e.Object); errors.IsResourceExpired(err) {
					return err
				}
				break
			}

			object := e.Object.(*v1.ConfigMap)
			version, _ := strconv.Atoi(object.ResourceVersion)
			if e.Type != watch.Bookmark {
				if got := string(e.Type) + " " + object.Name; got != events[0] || version <= last {
					return fmt.Errorf("%s: got %s at %d, want %s after %d", namespace, got, version, events[0], last)
				}
				events = events[1:]
				if len(events) == 0 {
					return nil
				}
			}
			last = max(last, version)
		}
		w.Stop()
	}
}

func describe(m *v1.ConfigMap) string {
	return fmt.Sprintf("%s %s/%s at %s", m.Labels[ownerLabel], m.Namespace, m.Name, m.ResourceVersion)
}

// list describes the test's config maps, read in pages of limit objects, or at once for 0.
func (p *plane) list(t *testing.T, limit int64) (objects []string, version string) {
	options := meta.ListOptions{LabelSelector: ownerLabel, Limit: limit}
	for more := true; more; more = options.Continue != "" {
		var page *v1.ConfigMapList
		eventually(t, func(ctx context.Context) (err error) {
			page, err = p.ConfigMaps("").List(ctx, options)
			return err
		})
		for i := range page.Items {
			objects = append(objects, describe(&page.Items[i]))
		}
		version, options.Continue = page.ResourceVersion, page.Continue
	}
	slices.Sort(objects)
	return objects, version
}

// stream is list by a watch with initial events, as informers do it.
func (p *plane) stream(t *testing.T) (objects []string) {
	eventually(t, func(ctx context.Context) error {
		objects = nil
		w, err := p.ConfigMaps("").Watch(ctx, meta.ListOptions{
			LabelSelector:        ownerLabel,
			SendInitialEvents:    new(true),
			AllowWatchBookmarks:  true,
			ResourceVersionMatch: meta.ResourceVersionMatchNotOlderThan,
		})
		if err != nil {
			return err
		}
		defer w.Stop()

		for e := range w.ResultChan() {
			switch e.Type {
			case watch.Bookmark:
				return nil
			case watch.Added:
				objects = append(objects, describe(e.Object.(*v1.ConfigMap)))
			}
		}
		return fmt.Errorf("the stream ended after %d objects", len(objects))
	})
	slices.Sort(objects)
	return objects
}

// inNamespaces calls f for all namespaces at once.
func inNamespaces(g *errgroup.Group, f func(namespace string) error) {
	for i := range namespaces {
		g.Go(func() error { return f(fmt.Sprint("space-", i)) })
	}
}

// createEvent stores an event, which Kubernetes attaches to a lease.
func (p *plane) createEvent(t *testing.T) {
	event := &v1.Event{
		ObjectMeta:     meta.ObjectMeta{Name: "brief"},
		InvolvedObject: v1.ObjectReference{Namespace: "default"},
	}
	eventually(t, func(ctx context.Context) error {
		return created(p.Events("default").Create(ctx, event, meta.CreateOptions{}))
	})
}

func (p *plane) awaitEventExpired(t *testing.T) {
	eventually(t, func(ctx context.Context) error {
		if _, err := p.Events("default").Get(ctx, "brief", meta.GetOptions{}); !errors.IsNotFound(err) {
			return fmt.Errorf("the event has not expired: %v", err)
		}
		return nil
	})
}
