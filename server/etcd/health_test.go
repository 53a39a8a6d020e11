package etcd_test

import (
	"errors"
	"net/http"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// A load balancer has no login, and still must learn that a node has lost the majority.
func TestHealthWithoutALoginNeedsAMajority(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  2,
			TLS:    true,
			Server: func(c *etcd.Config) { c.Passwords = true },
		})
		balancer := c.HTTPClient(c.AnonymousTLS())
		code := func(path string) int {
			answer := mustValue(balancer.Get(c.URL(1) + path))
			defer answer.Body.Close()
			return answer.StatusCode
		}
		eventuallyEquals(t, nil, func() error {
			if code("/health") != http.StatusOK {
				return errors.New("not healthy")
			}
			return nil
		})
		c.Kill(2)
		for path, want := range map[string]int{
			"/health":                   http.StatusServiceUnavailable,
			"/health?serializable=true": http.StatusOK,
		} {
			if got := code(path); got != want {
				t.Errorf("%s without a majority: %d, want %d", path, got, want)
			}
		}
	})
}
