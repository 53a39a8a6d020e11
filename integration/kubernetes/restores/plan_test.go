//go:build manual

package restores

import (
	"cmp"
	"math/rand/v2"
	"path"
	"slices"

	"flotilla/integration/internal/testbed"
)

// step is one action of a round. Its name goes into the log of a round that fails.
type step struct {
	name string
	do   func()
}

func shuffled[T any](random *rand.Rand, items []T) []T {
	items = slices.Clone(items)
	random.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
	return items
}

// insertAfter puts more at a random place, behind at least the first n steps.
func insertAfter(random *rand.Rand, n int, steps []step, more ...step) []step {
	return slices.Insert(steps, n+random.IntN(len(steps)-n+1), more...)
}

// planObjects returns the restore of Kubernetes. The seeds take the moments of the controller's
// start in turn: before, amid and after the objects. They also take the kinds of order in turn, so
// nine seeds in a row have every combination.
func (r *round) planObjects() (steps []step) {
	groupings := []func(object) string{
		func(object) string { return "" },
		func(o object) string { return o.Metadata.Namespace },
		// by kind, as Velero goes, but with the records apart from the other Secrets
		func(o object) string {
			if o.in == secretsIn(r.release) {
				return "records"
			}
			return path.Base(string(o.in))
		},
	}
	groupOf := groupings[(r.seed+r.seed/3)%3]
	// The names of records differ from site to site. Sorting them by their resources gives a seed
	// the same order at every site.
	objects := shuffled(r.random, slices.SortedStableFunc(slices.Values(r.saved), func(a, b object) int {
		return cmp.Or(cmp.Compare(a.in, b.in), cmp.Compare(
			a.Metadata.Annotations[resourceAnnotation], b.Metadata.Annotations[resourceAnnotation],
		))
	}))
	groups := shuffled(r.random, slices.Compact(slices.Sorted(slices.Values(testbed.Map(objects, groupOf)))))
	pause := step{"let the controller act", r.pause}
	for i, group := range groups {
		if i > 0 {
			steps = append(steps, pause)
		}
		for _, o := range objects {
			if groupOf(o) == group {
				steps = append(steps, step{"restore " + o.path(), func() { r.restoreObject(o) }})
			}
		}
	}

	start := []int{0, 1 + r.random.IntN(len(steps)-1), len(steps)}[r.seed%3]
	steps = slices.Insert(steps, start, step{"start the controller", r.startController})
	if len(groups) == 1 {
		steps = insertAfter(r.random, start+1, steps, pause)
		steps = insertAfter(r.random, start+1, steps, pause)
	}

	switch r.random.IntN(3) {
	case 0:
		steps = insertAfter(r.random, start+1, steps, step{"restart the controller", r.restartController})
	case 1:
		steps = insertAfter(r.random, start+1, steps, step{"kill the controller, and start another", func() {
			r.killController()
			r.startController()
		}})
	}
	return steps
}

// resourceAnnotation names the resource of a record.
const resourceAnnotation = "flotilla.dev/resource"

// planData returns the restore of flotilla. The controller reads the cluster only every ten
// seconds, so most plans restart it to make it look at once. One in four leaves it to notice the
// last change by itself.
func (r *round) planData() (steps []step) {
	restart := step{"restart the controller", r.restartController}
	if r.seed%4 != 0 { // a command for each keyspace costs more than the rest of a round
		steps = []step{{"cluster restore", r.restoreCluster}}
	} else {
		for _, keyspace := range shuffled(r.random, r.keyspaces()) {
			steps = append(steps, step{"keyspace restore " + keyspace, func() { r.restoreKeyspace(keyspace) }})
		}
		steps = insertAfter(r.random, 1, steps, restart, step{"let the controller act", r.pause})
	}
	if r.random.IntN(4) > 0 {
		steps = append(steps, restart)
	}
	return steps
}
