package bucket_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/s3age"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/internal/s3test"
)

func TestLongListingGoesOnSideBySide(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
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
