package dnscache

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	name = "node.test:7400"
	// The owner of the name answers at good and alsoGood. Another host refuses at otherHost.
	good, alsoGood, silent, otherHost = "127.0.0.1:7400", "127.0.0.2:7400", "127.0.0.3:7400", "127.0.0.4:7400"
)

var errRefused = errors.New("refused")

// cacheWith returns a cache whose name servers give answer after a delay. An empty answer says that
// the name does not exist.
func cacheWith(resolveName string, delay time.Duration, known Entry) *Cache {
	cache := &Cache{Resolve: func(ctx context.Context, _ net.Addr, _ string) ([]*net.UDPAddr, error) {
		if err := syncutil.Sleep(ctx, delay); err != nil {
			return nil, err
		} else if resolveName == "" {
			return nil, &net.DNSError{IsNotFound: true}
		}
		return []*net.UDPAddr{net.UDPAddrFromAddrPort(netip.MustParseAddrPort(resolveName))}, nil
	}}
	known.Name = name
	cache.Add([]Entry{known})
	return cache
}

func dialName(ctx context.Context, cache *Cache) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 700*time.Millisecond)
	defer cancel()
	return Dial(ctx, cache, nil, name, func(ctx context.Context, to *net.UDPAddr) (string, error) {
		switch to.String() {
		case good, alsoGood:
			return to.String(), ctx.Err()
		case otherHost:
			return "", errRefused
		}
		<-ctx.Done()
		return "", ctx.Err()
	}, func(string) {})
}

func TestDialResolvesBesideTheLastAddress(t *testing.T) {
	for what, c := range map[string]struct {
		resolveName string
		delay       time.Duration
		known       Entry
		want        string
		err         error
	}{
		"dead servers":                       {good, time.Hour, Entry{Reached: good}, good, nil},
		"dead servers, and a last answer":    {good, time.Hour, Entry{Answer: []string{good}}, good, nil},
		"a stale name":                       {silent, 0, Entry{Reached: good}, good, nil},
		"a stale name leads to another host": {otherHost, 0, Entry{Reached: good}, good, nil},
		"the name is gone":                   {"", 0, Entry{Reached: good}, good, nil},
		"a move is learned during the dial":  {good, 400 * time.Millisecond, Entry{Reached: silent}, good, nil},
		"the name wins over the old host":    {alsoGood, 0, Entry{Reached: good}, alsoGood, nil},
		"another host has the old address":   {good, time.Hour, Entry{Reached: otherHost}, "", context.DeadlineExceeded},
		"the named host refuses":             {otherHost, 0, Entry{Reached: silent}, "", errRefused},
		"a damaged entry":                    {good, 0, Entry{Reached: "?"}, good, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			cache := cacheWith(c.resolveName, c.delay, c.known)
			defer cache.Close()
			if got, err := dialName(t.Context(), cache); got != c.want || !errors.Is(err, c.err) {
				t.Errorf("%s: reached %q, %v", what, got, err)
			}
		})
	}
}

func TestLookUpOutlivesItsDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := cacheWith(good, 5*time.Second, Entry{})
		defer cache.Close()
		for began := time.Now(); time.Since(began) < 6*time.Second; {
			if _, err := dialName(t.Context(), cache); err == nil {
				return
			}
		}
		t.Error("no dial has used the answer")
	})
}

func TestListenFallsBackOnItsLastAddress(t *testing.T) {
	for _, c := range []struct {
		resolveName string
		delay       time.Duration
		last, want  string
	}{
		{alsoGood, 0, good, alsoGood},
		{alsoGood, time.Hour, good, good},
		{"", 0, good, good},
		{alsoGood, 5 * time.Second, otherHost, alsoGood},
		{"", 0, "", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			cache := cacheWith(c.resolveName, c.delay, Entry{Reached: c.last})
			defer cache.Close()
			got, err := Listen(t.Context(), cache, "udp", name, func(_, addr string) (string, error) {
				if addr == otherHost {
					return "", errRefused
				}
				return addr, nil
			})
			if got != c.want || (err == nil) != (got != "") || err == nil && cache.Entries(name)[0].Reached != got {
				t.Errorf("%+v: listens at %q, %v", c, got, err)
			}
		})
	}
}

func TestResolverSkipsTheFirstServers(t *testing.T) {
	r := skipping(&net.Resolver{Dial: func(context.Context, string, string) (net.Conn, error) { return nil, nil }}, 2)
	for _, server := range []string{"first", "first", "second", "third", "first", "third"} {
		if _, err := r.Dial(t.Context(), "udp", server); (err == nil) != (server == "third") {
			t.Errorf("%s: %v", server, err)
		}
	}
}
