package bucket_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/s3test"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

func TestThrottledCallsAreRepeatedSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := s3test.Simulate(t)
		for _, fault := range []s3test.Fault{s3test.SlowDown, s3test.TooManyRequests} {
			for _, name := range []string{"put", "get", "list", "delete"} {
				b := open(t, s.Location)
				s.Fail(fault.Times(bucket.Tries + 1))
				must(t, calls[name](t.Context(), b))

				var requests atomic.Int64
				s.Fail(fault.Counted(&requests))
				began := time.Now()
				err := calls[name](t.Context(), b)
				perRequest := time.Since(began) / time.Duration(requests.Load())
				if !errors.Is(err, storage.ErrThrottled) || perRequest < 2*time.Second {
					t.Errorf("%s made a request every %v: %v", name, perRequest, err)
				}
			}
		}
	})
}

func TestConcurrentCallsAdaptToALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, each, perSecond = 16, 10, 10
		s := s3test.Simulate(t)
		b, began := open(t, s.Location), time.Now()
		var refused atomic.Int64
		s.Fail(s3test.SlowDown.Counted(&refused).Above(perSecond))
		var calling sync.WaitGroup
		for range callers {
			calling.Go(func() {
				for range each {
					testenv.NoError(t, calls["put"](t.Context(), b))
				}
			})
		}
		calling.Wait()
		ideal := callers * each / perSecond * time.Second
		if took := time.Since(began); refused.Load() > callers*each/3 || took > 2*ideal {
			t.Errorf("%d requests were refused, and all took %v", refused.Load(), took)
		}
	})
}

func TestThrottledListingGoesOnWhereItWas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := s3test.Simulate(t)
		b := open(t, s.Location)
		var want []string
		for i := range 5 {
			want = append(want, fmt.Sprint("f/", i))
		}
		put(t, b, want...)
		laterPages := s3test.SlowDown.Times(bucket.Tries).If(has("continuation-token"))
		s.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			r.URL.RawQuery += "&max-keys=2"
			laterPages(w, r, healthy)
		})
		var got []string
		for o, err := range b.List(t.Context(), "f/") {
			must(t, err)
			got = append(got, o.Key)
		}
		if strings.Join(got, " ") != strings.Join(want, " ") {
			t.Errorf("listed %v", got)
		}
	})
}
