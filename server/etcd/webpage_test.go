package etcd

import (
	"net/http"
	"testing"
)

func TestOverTLSOnlyTheServersOwnOriginIsNoWebPage(t *testing.T) {
	s := &Server{cfg: Config{Plain: false}}
	for _, c := range []struct {
		origin, site string
		want         bool
	}{
		{"", "", false},
		{"https://etcd.test:2379", "", false},
		{"https://ETCD.test:2379", "", false},
		{"https://etcd.test:2379", "same-origin", true},
		{"http://etcd.test:2379", "", true},
		{"https://etcd.test", "", true},
		{"https://etcd.test:23790", "", true},
		{"https://page.test:2379", "", true},
		{"null", "", true},
	} {
		r := &http.Request{
			Host:   "etcd.test:2379",
			Header: http.Header{"Origin": {c.origin}, "Sec-Fetch-Site": {c.site}},
		}
		if got := s.fromWebPage(r); got != c.want {
			t.Errorf("Origin %q with Sec-Fetch-Site %q: got %v, want %v", c.origin, c.site, got, c.want)
		}
	}
}
