//go:build integration

package crossings

import (
	"log/slog"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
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
