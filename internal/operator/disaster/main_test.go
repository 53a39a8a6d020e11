package disaster_test

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	m.Run()
}
