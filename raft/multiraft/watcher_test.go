package multiraft

import (
	"slices"
	"testing"
	"testing/synctest"

	"flotilla/raft/wire"
)

// Until the log is reset, its last entries may be some that were never committed.
func TestInstallCommitsNothingInTheOldLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, behind := newLagging(t)
		w, err := behind.engine.Watch(1)
		must(t, err)
		before := w.CommittedInLog()
		resetting, proceed := make(chan struct{}), make(chan struct{})
		behind.log.onCommit(func(batch []wire.LogUpdate) error {
			if slices.ContainsFunc(batch, func(u wire.LogUpdate) bool { return u.ResetTo != 0 }) {
				close(resetting)
				<-proceed
			}
			return nil
		})
		c.net.isolate(behind.id, false)

		<-resetting
		installed := w.Applied()
		if got := w.CommittedInLog(); got != before || installed <= before {
			t.Errorf("committed up to %d with %d applied, want %d", got, installed, before)
		}
		close(proceed)
		synctest.Wait()
		if got := w.CommittedInLog(); got < installed {
			t.Errorf("committed up to %d after the reset, want at least %d", got, installed)
		}
	})
}
