package backup

import (
	"errors"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
)

func TestAnOmittedFlagKeepsItsValue(t *testing.T) {
	was := usualSettings
	was.To, was.Endpoint, was.Region, was.Credentials = "s3://b/p", "https://s3.test", "eu", "/key"
	for name, tc := range map[string]struct {
		given  catalog.Backup
		blank  []string // flags that are given as ""
		change func(*catalog.Backup)
	}{
		"nothing":           {change: func(*catalog.Backup) {}},
		"the same location": {given: catalog.Backup{To: "s3://b/p/"}, change: func(b *catalog.Backup) { b.To += "/" }},
		"the retention": {
			given:  catalog.Backup{KeepSeconds: 60},
			change: func(b *catalog.Backup) { b.KeepSeconds = 60 },
		},
		"no credentials": {blank: []string{"credentials"}, change: func(b *catalog.Backup) { b.Credentials = "" }},
		"another server": {
			given:  catalog.Backup{Endpoint: "https://new.test"},
			change: func(b *catalog.Backup) { b.Endpoint, b.Region, b.Credentials = "https://new.test", "", "" },
		},
		"another location": {
			given:  catalog.Backup{To: "/new"},
			change: func(b *catalog.Backup) { b.To, b.Endpoint, b.Region, b.Credentials = "/new", "", "", "" },
		},
	} {
		c, want := settingsChange{was: was, next: tc.given}, was
		tc.change(&want)
		c.keepLocationAndKeys(func(flag string) bool { return slices.Contains(tc.blank, flag) })
		if err := c.keepDurations(); err != nil || !c.next.Equal(want) {
			t.Errorf("with %s, the settings are %+v, want %+v: %v", name, c.next, want, err)
		}
	}

	c := settingsChange{was: was, meansUnencrypted: true}
	c.keepLocationAndKeys(func(string) bool { return false })
	if len(c.next.Recipients) > 0 {
		t.Error("--unencrypted keeps the keys")
	}
}

func TestAnUnknownRetentionIsNotGuessed(t *testing.T) {
	for _, c := range []settingsChange{{last: ops.LastSettings{GoesOn: true}}, {lastErr: errors.New("no answer")}} {
		c.was, c.next = usualSettings, catalog.Backup{To: "/b"}
		if c.keepDurations() == nil {
			t.Errorf("after %+v and %v, the retention is %d s", c.last, c.lastErr, c.next.KeepSeconds)
		}
		c.next.KeepSeconds = daySeconds
		if err := c.keepDurations(); err != nil {
			t.Errorf("with --keep: %v", err)
		}
	}
}
