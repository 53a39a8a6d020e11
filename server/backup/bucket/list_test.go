package bucket_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/s3age"
	"flotilla/internal/testutil/s3test"
)

func TestLongListingGoesOnSideBySide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const folders, days = 18, 20
		s := s3test.Simulate(t)
		b := open(t, s.Location)
		must(t, b.Put(t.Context(), "x/keyspaces/stray", strings.NewReader("x")))
		for i := range folders {
			must(t, b.Put(t.Context(), fmt.Sprintf("x/keyspaces/k%d/1/base", i), strings.NewReader("x")))
		}

		s.Fail(s3test.Aged(s3age.Age{Days: days, PageTime: time.Second}))
		var keys []string
		began := time.Now()
		for o, err := range b.List(t.Context(), "x/keyspaces/") {
			must(t, err)
			keys = append(keys, o.Key)
		}
		if took := time.Since(began); took > folders/2*time.Second {
			t.Errorf("the listing takes %v", took)
		}
		slices.Sort(keys)
		if want := 1 + folders*(1+48*days); len(keys) != want || len(slices.Compact(keys)) != want {
			t.Errorf("%d keys are listed", len(keys))
		}
	})
}

func TestServerThatListsOnlyFoldersFindsAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := s3test.Simulate(t)
		b := open(t, s.Location)
		for _, key := range []string{"x/base-1", "x/changes-1", "x/changes-2"} {
			must(t, b.Put(t.Context(), key, strings.NewReader("x")))
		}
		refusals := 0
		s.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			if prefix := r.URL.Query().Get("prefix"); prefix == "" || strings.HasSuffix(prefix, "/") {
				healthy.ServeHTTP(w, r)
				return
			}
			refusals++
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprint(w, "<Error><Code>InvalidRequest</Code></Error>")
		})

		for prefix, want := range map[string]int{"x/base-1": 1, "x/changes-": 2, "x/ended": 0, "x/": 3} {
			got := 0
			for _, err := range b.List(t.Context(), prefix) {
				must(t, err)
				got++
			}
			if got != want {
				t.Errorf("%s has %d objects, want %d", prefix, got, want)
			}
		}
		if refusals != 1 {
			t.Errorf("the server has refused %d listings", refusals)
		}
	})
}
