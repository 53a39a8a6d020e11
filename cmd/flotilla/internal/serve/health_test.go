package serve

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

func TestTheHookBeforeAStopWaitsForAWholeCluster(t *testing.T) {
	for name, c := range map[string]struct {
		wholeAfter, took time.Duration
		works, healthy   bool
	}{
		"whole soon":        {5 * time.Second, 5*time.Second + stopLinger, true, true},
		"never whole":       {time.Hour, time.Minute, true, false},
		"this node is sick": {time.Hour, (maxStopFailures - 1) * healthPollInterval, false, false},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			began := time.Now()
			q := healthQuery{whole: true, beforeStop: true, wait: time.Minute}
			h, err := q.await(t.Context(), func(_ context.Context, q healthQuery) (nodeHealth, error) {
				switch since := time.Since(began); {
				case !c.works:
					return nodeHealth{Checks: []string{"[-] disk: full"}}, nil
				case since%(3*healthPollInterval) == healthPollInterval:
					return nodeHealth{}, context.DeadlineExceeded
				case q.whole:
					return nodeHealth{Healthy: since >= c.wholeAfter}, nil
				}
				return nodeHealth{Checks: []string{"[-] replicas: this node is behind in group 7"}}, nil
			})
			if err != nil || h.Healthy != c.healthy || time.Since(began) != c.took {
				t.Errorf("%s: %+v, %v after %v", name, h, err, time.Since(began))
			}
		})
	}
}

func TestNodeThatIgnoresTheWholeQueryIsNotHealthy(t *testing.T) {
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "ok\n")
	}))
	defer old.Close()
	p := &healthProbe{base: url.URL{Scheme: "http", Host: old.Listener.Addr().String()}}
	for _, whole := range []bool{false, true} {
		h, err := healthQuery{whole: whole, timeout: time.Minute, wait: time.Hour}.await(t.Context(), p.ask)
		if h.Healthy == whole || errors.Is(err, errWholeUnknown) != whole {
			t.Errorf("whole: %v, and the answer is %+v, %v", whole, h, err)
		}
	}
}
