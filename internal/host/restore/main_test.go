package restore

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}
