package server

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

var check = testenv.Must

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}
