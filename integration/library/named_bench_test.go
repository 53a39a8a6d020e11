package library_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
)

// BenchmarkNamedGroups times named groups beside those of CreateGroup, on one node that already has
// 10 or 10,000 named groups.
func BenchmarkNamedGroups(b *testing.B) {
	for _, size := range []int{10, 10_000} {
		b.Run(fmt.Sprint("groups=", size), func(b *testing.B) {
			h, names := startWithNamedGroups(b, size)
			b.Run("create-and-delete", func(b *testing.B) { benchmarkCreateAndDelete(b, h) })
			b.Run("find", func(b *testing.B) {
				b.ReportAllocs()
				for i := 0; b.Loop(); i++ {
					if _, err := h.NamedGroup(b.Context(), names[i%size]); err != nil {
						b.Fatal(err)
					}
				}
			})
			b.Run("ensure-existing", func(b *testing.B) {
				b.ReportAllocs()
				for i := 0; b.Loop(); i++ {
					ensureNamed(b, h, names[i%size], 0)
				}
			})
		})
	}
}

func startWithNamedGroups(b *testing.B, size int) (*flotilla.Host, []string) {
	const callers = 250
	h := clustertest.Start(b, 1, flotilla.Config{
		Groups:     1,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
	}).Node(1)

	names := make([]string, size)
	var calls sync.WaitGroup
	for first := range callers {
		calls.Go(func() {
			for i := first; i < size; i += callers {
				names[i] = fmt.Sprint("tenant/", i)
				if _, err := h.Admin().EnsureNamedGroup(b.Context(), names[i], flotilla.GroupSpec{}); err != nil {
					b.Error(err)
				}
			}
		})
	}
	calls.Wait()
	return h, names
}

// benchmarkCreateAndDelete reports the time of each of four calls. It deletes each group again, so
// that their number stays the same. The two sorts of group take turns at going first, so that both
// meet the same background work. Either creation is timed until the group has a leader, because
// EnsureNamedGroup waits for that.
func benchmarkCreateAndDelete(b *testing.B, h *flotilla.Host) {
	ctx, admin := b.Context(), h.Admin()
	spent := map[string]time.Duration{}
	timed := func(what string, do func() error) {
		began := time.Now()
		err := do()
		spent[what] += time.Since(began)
		check(b, err)
	}
	byID := func() {
		var id flotilla.GroupID
		timed("create-id", func() (err error) {
			id, err = admin.CreateGroup(ctx, "", nil)
			if err == nil {
				err = h.Group(id).Wait(ctx, 0)
			}
			if err == nil {
				_, err = h.Group(id).WaitLeader(ctx)
			}
			return err
		})
		timed("delete-id", func() error { return admin.DeleteGroup(ctx, id) })
	}
	byName := func() {
		timed("create-name", func() error {
			_, err := admin.EnsureNamedGroup(ctx, "another", flotilla.GroupSpec{})
			return err
		})
		timed("delete-name", func() error { return admin.DeleteNamedGroup(ctx, "another") })
	}

	first, second := byID, byName
	for b.Loop() {
		first()
		second()
		first, second = second, first
	}
	for what, total := range spent {
		b.ReportMetric(float64(total.Nanoseconds())/float64(b.N), what+"-ns/op")
	}
}
