//go:build integration

package crossings

import (
	"log/slog"
	"testing"

	"flotilla/internal/format/stage"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	// A node without a logger writes its alerts to the default one.
	slog.SetDefault(slog.New(slog.DiscardHandler))
	m.Run()
}

func errOf[T any](_ T, err error) error { return err }

func mustValue[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// looksReplaced reports whether a keyspace's name says that it has lost its real one. No tenant of
// these tests has such a name.
func looksReplaced(name string, id wire.GroupID) bool {
	guessed, _ := stage.Guess(name, id)
	return guessed.HasLostName()
}

// looksSetAside is like looksReplaced, but also true of a keyspace that a restore has not finished.
func looksSetAside(name string, id wire.GroupID) bool {
	guessed, _ := stage.Guess(name, id)
	return guessed.IsSetAside()
}
