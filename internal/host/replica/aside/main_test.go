package aside

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}
