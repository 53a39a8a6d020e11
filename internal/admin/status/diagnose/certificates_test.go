package diagnose

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const day = 24 * time.Hour

// connect returns a new connection whose certificate has this lifetime, and expires after the
// duration left.
func connect(serial string, lifetime, left time.Duration) Use {
	time.Sleep(time.Second)
	ends := time.Now().Truncate(day).Add(left)
	return Use{
		Keyspace:  "a",
		Name:      "app",
		Serial:    serial,
		Host:      "host",
		Issued:    ends.Add(-lifetime),
		Ends:      ends,
		Connected: time.Now(),
	}
}

func wantListed(t *testing.T, c *Certificates, want string, open ...Use) {
	t.Helper()
	var got strings.Builder
	for _, cert := range c.Expiring(open) {
		fmt.Fprintf(&got, "[%s %d %v]", cert.Serial, cert.Connections, cert.Overdue)
	}
	if got.String() != want {
		t.Errorf("listed %q, want %q", &got, want)
	}
}

func TestOnlyTheLastQuarterOfACertificateIsOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wantListed(t, new(Certificates), "[late 1 true][daily 1 false][quarterly 2 true]",
			connect("daily", day, day/3), connect("late", day, day/5), connect("yearly", 365*day, 40*day),
			connect("quarterly", 90*day, 20*day), connect("quarterly", 90*day, 20*day))
	})
}

func TestAConnectionThatCannotMoveIsOverdueUnlessItsClientHasRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := new(Certificates)
		old := connect("old", 90*day, day)
		old.Connected = old.Issued
		wantListed(t, c, "[old 1 false]", old)
		old.CannotMove = true
		wantListed(t, c, "[old 1 true]", old)
		wantListed(t, c, "[old 1 false]", old, connect("new", 90*day, 90*day))
	})
}

func TestACertificateOfShortConnectionsIsListedUntilItIsRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := new(Certificates)
		c.Closed(connect("old", 90*day, day))
		elsewhere := connect("new", 90*day, 90*day)
		elsewhere.Host = "other"
		wantListed(t, c, "[old 0 true]", elsewhere)
		c.Closed(connect("new", 90*day, 90*day))
		wantListed(t, c, "")
		c.Closed(connect("old", 90*day, day)) // so the host has two clients
		wantListed(t, c, "[old 0 true]", connect("new", 90*day, 90*day))
		time.Sleep(closedRetention)
		wantListed(t, c, "")
	})
}

func TestACertificateThatWasLastShownInTimeRaisesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		use := Use{Serial: "old", Issued: now.Add(-time.Minute), Ends: now.Add(2 * time.Minute), Connected: now}
		c := new(Certificates)
		time.Sleep(time.Minute)
		c.Closed(use)
		time.Sleep(30 * time.Second)
		wantListed(t, c, "[old 0 false]")
		wantListed(t, c, "[old 1 false]", use) // a connection that waits for its last call

		use.Connected = time.Now()
		c.Closed(use)
		wantListed(t, c, "[old 0 true]")
		time.Sleep(minClosedRetention + time.Second)
		wantListed(t, c, "")
	})
}

func TestAnExpiredCertificateIsListedWhileItsClientTries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := new(Certificates)
		c.Closed(connect("old", day, 0))
		for range 3 {
			time.Sleep(closedRetention / 2)
			c.Refused("old", "host")
			c.Refused("unverified", "host")
		}
		wantListed(t, c, "[old 0 true]")
		for i := range 2 * maxClosedPerKeyspace {
			c.Closed(connect(fmt.Sprint(i), day, 0))
		}
		if got := len(c.Expiring(nil)); got != maxClosedPerKeyspace {
			t.Errorf("one keyspace has %d certificates", got)
		}
	})
}
