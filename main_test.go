package flotilla_test

import (
	"testing"

	"flotilla/internal/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.Overlap(8)
	m.Run()
}
