package keyspaces_test

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

// must ends the test if err is not nil.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}
