//go:build integration

package crossings

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

func errOf[T any](_ T, err error) error { return err }

func mustValue[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
