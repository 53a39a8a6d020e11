package peeraddr

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
)

func TestOwnNameOnLoopbackMeansTheMachine(t *testing.T) {
	hosts := map[string]string{
		"debian": "127.0.1.1", "alias": "127.0.0.1", "admin": "127.0.0.1", "localhost": "127.0.0.1",
		"beside": "127.0.1.2", "far": "10.0.0.2", "proper": "10.0.0.1",
	}
	type row struct {
		listen, own, peer, unguarded string
		want                         string
		warns                        bool
	}
	rows := map[string]row{
		"Debian's name":           {listen: "debian:1", own: "debian:1", peer: "far:1", want: "0.0.0.0:1"},
		"the first node":          {listen: "debian:1", own: "debian:1", want: "0.0.0.0:1"},
		"a peer without a name":   {listen: "debian:1", own: "debian:1", peer: "unknown:1", want: "0.0.0.0:1"},
		"another port":            {listen: "debian:2", own: "proper:1", peer: "far:1", want: "0.0.0.0:2"},
		"the node's name":         {listen: "alias:2", own: "alias:1", peer: "far:1", want: "0.0.0.0:2"},
		"a port that lets all in": {listen: "debian:2", peer: "far:1", unguarded: "debian:2", want: "127.0.1.1:2", warns: true},
		"some other name":         {listen: "admin:2", own: "debian:1", peer: "far:1", want: "127.0.0.1:2", warns: true},
		"all on one machine":      {listen: "debian:1", own: "debian:1", peer: "beside:1", want: "127.0.1.1:1"},
		"localhost":               {listen: "localhost:1", own: "localhost:1", peer: "far:1", want: "127.0.0.1:1"},
		"an address":              {listen: "127.0.1.1:1", own: "127.0.1.1:1", peer: "far:1", want: "127.0.1.1:1"},
		"a name off loopback":     {listen: "proper:1", own: "proper:1", peer: "far:1", want: "10.0.0.1:1"},
	}
	if machine, _ := os.Hostname(); machine != "" && !strings.Contains(machine, "localhost") {
		hosts[machine+".test"] = "127.0.0.1"
		rows["the host name"] = row{listen: machine + ".test:1", want: "0.0.0.0:1"}
	}

	for name, c := range rows {
		var log strings.Builder
		k := Load(t.Context(), t.TempDir())
		k.Book.Resolve = func(_ context.Context, _ net.Addr, addr string) ([]*net.UDPAddr, error) {
			ip, found := hosts[hostOf(addr)]
			if !found {
				return nil, &net.DNSError{IsNotFound: true}
			}
			return []*net.UDPAddr{{IP: net.ParseIP(ip), Port: int(addr[len(addr)-1] - '0')}}, nil
		}
		Introduce(k, Self{
			Own:       []string{c.own},
			Nodes:     []string{c.own, c.peer},
			Unguarded: c.unguarded,
			Log:       slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
		})
		got, err := listenAsMeant(t.Context(), k, "udp", c.listen, func(_, addr string) (string, error) {
			return addr, nil
		})
		k.Close()

		if err != nil || got != c.want || c.warns != (log.Len() > 0) {
			t.Errorf("%s: listens at %s, want %s: %v; log: %s", name, got, c.want, err, &log)
		}
		dialled := c.want
		if !net.ParseIP(hostOf(c.want)).IsLoopback() {
			dialled = c.listen
		}
		if Dialled(k, got) != dialled {
			t.Errorf("%s: others are to dial %s, want %s", name, Dialled(k, got), dialled)
		}
	}
}
