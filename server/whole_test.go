package server

import (
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/ops"
)

func TestAMissingNodeIsNamedAndTakesNoTraffic(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1, 2, 3)
	f.start(Config{}, 1, 2, 3)
	f.await(1, protocol.Healthy)
	admin := f.holder(1, time.Hour)
	comesTo := func(path, want string) {
		until(t, func() string {
			if got := admin.get(path); !strings.Contains(got, want) {
				return path + " says " + got
			}
			return ""
		})
	}
	comesTo("/readyz?whole", "200 ok")
	f.nodes[3].kill()
	comesTo("/readyz?whole&verbose", "[-] whole: no contact with node 3")
	comesTo("/readyz", "200 ok")
	wantText(t, admin.get("/readyz?whole"), "503 not whole")
	until(t, func() string {
		if r := must[ops.Confirmation](t)(ops.Confirm.Call(t.Context(), admin, ops.None{})); len(r.Unconfirmed) != 1 || r.Unconfirmed[0] != 3 {
			return "node 3 is not the one that is unconfirmed"
		}
		return ""
	})
}
