package repocheck_test

import (
	"log"
	"os"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// All paths in these tests start at the module's root.
func TestMain(m *testing.M) {
	if err := os.Chdir("../.."); err != nil {
		log.Fatal(err)
	}
	m.Run()
}

var check = testenv.Must
