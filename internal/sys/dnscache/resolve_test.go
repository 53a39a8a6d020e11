package dnscache

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
)

func TestResolvesAsTheSystemDoes(t *testing.T) {
	for _, addr := range []string{
		"127.0.0.1:7400", "[::1]:7400", "[::ffff:127.0.0.1]:7400", "localhost:7400", "localhost:https", ":7400",
	} {
		want, none := net.ResolveUDPAddr("udp", addr)
		got, err := Resolve(t.Context(), nil, addr)
		if none != nil && err != nil {
			continue // this system does not know the name
		}
		if none != nil || err != nil || got[0].Port != want.Port ||
			!got[0].IP.Equal(want.IP) && !(got[0].IP.IsUnspecified() && want.IP == nil) {
			t.Errorf("%s is %v, want %v: %v", addr, got, want, err)
		}
	}
	for _, addr := range []string{"", "localhost", "127.0.0.1:nothing", "127.0.0.1:70000"} {
		if got, err := Resolve(t.Context(), nil, addr); err == nil {
			t.Errorf("%q is %v", addr, got)
		}
	}
}

func TestRace(t *testing.T) {
	refused := errors.New("refused")
	for _, c := range []struct {
		// each is good, silent, refusing, or late: it connects as it is cancelled
		hosts             string
		winner, discarded int
		err               error
	}{
		{"gg", 0, 0, nil},
		{"sssssssg", 7, 0, nil},
		{"rg", 1, 0, nil},
		{"lg", 1, 1, nil},
		{"srs", -1, 0, refused},
		{"ss", -1, 0, context.DeadlineExceeded},
	} {
		synctest.Test(t, func(t *testing.T) {
			var addrs []*net.UDPAddr
			for i := range c.hosts {
				addrs = append(addrs, &net.UDPAddr{Port: i})
			}

			ctx := testenv.Context(t, 700*time.Millisecond)
			discarded := 0
			winner, err := Race(ctx, addrs, func(ctx context.Context, a *net.UDPAddr) (int, error) {
				switch c.hosts[a.Port] {
				case 'g':
					return a.Port, ctx.Err()
				case 'r':
					return -1, refused
				case 'l':
					<-ctx.Done()
					return a.Port, nil
				}
				<-ctx.Done()
				return -1, ctx.Err()
			}, func(int) { discarded++ })
			if winner != c.winner || discarded != c.discarded || !errors.Is(err, c.err) {
				t.Errorf("%s: winner %d, %d discarded, %v", c.hosts, winner, discarded, err)
			}
		})
	}
}
