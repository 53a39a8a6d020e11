package server

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

// check ends the test if err is not nil.
func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}
