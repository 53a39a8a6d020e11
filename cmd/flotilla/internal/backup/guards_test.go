package backup

import (
	"context"
	"errors"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
)

const daySeconds = 24 * 60 * 60

var usualSettings = catalog.Backup{
	To:           "/a",
	KeepSeconds:  90 * daySeconds,
	EverySeconds: 60,
	Recipients:   []string{"x", "y"},
}

// wantCosts checks that each cost contains the text that want has at its index.
func wantCosts(t *testing.T, costs []string, want ...string) {
	t.Helper()
	for i := range max(len(costs), len(want)) {
		if len(costs) != len(want) || !strings.Contains(costs[i], want[i]) {
			t.Fatalf("the costs are %q, want %q", costs, want)
		}
	}
}

func TestGuardsHoldWhateverCameInBetween(t *testing.T) {
	elsewhere := catalog.Backup{To: "/b", KeepSeconds: daySeconds, EverySeconds: daySeconds}
	for name, tc := range map[string]struct {
		was  catalog.Backup
		also []string
	}{
		"nothing": {usualSettings, nil},
		"a stop":  {catalog.Backup{}, nil},
		"a move":  {elsewhere, []string{"stays behind at /b"}},
	} {
		t.Run(name, func(t *testing.T) {
			same := settingsChange{was: tc.was, next: usualSettings, last: ops.LastSettingsOf(usualSettings)}
			same.last.GoesOn, same.last.IsPresent = true, tc.was.To == usualSettings.To
			wantCosts(t, same.costs(), tc.also...)

			for want, slip := range map[string]func(*catalog.Backup){
				"up to 60d":     func(b *catalog.Backup) { b.KeepSeconds = 30 * daySeconds },
				"--every rises": func(b *catalog.Backup) { b.EverySeconds = daySeconds },
				"1 of 2 keys":   func(b *catalog.Backup) { b.Recipients = []string{"y", "z"} },
			} {
				c := same
				slip(&c.next)
				wantCosts(t, c.costs(), append(tc.also, want)...)
			}

			c := same
			c.next.Recipients = nil
			if same.endsEncryption() || !c.endsEncryption() {
				t.Errorf("refused with the keys: %v, and without: %v", same.endsEncryption(), c.endsEncryption())
			}
			c.meansUnencrypted = true
			if c.endsEncryption() {
				t.Error("--unencrypted is refused")
			}
			wantCosts(t, c.costs(), tc.also...)
		})
	}
}

func TestGuardsOfAMoveToANewLocation(t *testing.T) {
	c := settingsChange{was: usualSettings, next: catalog.Backup{To: "/b", EverySeconds: 600, Recipients: []string{"x"}}}
	wantCosts(t, c.costs(), "stays behind at /a", "--every rises", "1 of 2 keys")
	c.next.Recipients = nil
	if !c.endsEncryption() {
		t.Error("it may end the encryption")
	}

	c.was, c.last.LatestWasEncrypted = catalog.Backup{}, true
	if !c.endsEncryption() {
		t.Error("it may end the encryption after a stop")
	}

	first := settingsChange{next: usualSettings}
	wantCosts(t, first.costs())
	wantCosts(t, stopCosts(usualSettings), "cannot be restored")
	wantCosts(t, stopCosts(catalog.Backup{}))
}

func TestGuardsOfALocationWithAnotherHistory(t *testing.T) {
	next := catalog.Backup{To: "/a", KeepSeconds: daySeconds, EverySeconds: 60}
	c := settingsChange{next: next, last: ops.LastSettingsOf(usualSettings)}
	wantCosts(t, c.costs(), "to 1d for what is backed up from now on", "was encrypted")
	if c.endsEncryption() {
		t.Error("a new cluster is refused")
	}
	c.last.IsInherited = true
	if !c.endsEncryption() {
		t.Error("a restored cluster may end the encryption")
	}
}

// silentNodes fail every command.
type silentNodes struct{}

func (silentNodes) Command(context.Context, string, []byte) ([]byte, error) {
	return nil, errors.New("down")
}

func TestGuardsWithoutAnAnswer(t *testing.T) {
	for to, want := range map[string][]string{
		"/a/":  {"up to 60d"},
		"/new": {"stays behind", "could not determine"},
	} {
		c := settingsChange{was: usualSettings, next: usualSettings}
		c.next.To, c.next.KeepSeconds = to, 30*daySeconds
		c.askForLast(t.Context(), silentNodes{})
		wantCosts(t, c.costs(), want...)
	}
}
