package source

import (
	"testing"

	"flotilla/internal/util/guard"
)

func TestAPanicWhileReadingCredentialsCanBeCaught(t *testing.T) {
	var d credentialDir
	err := guard.Catch(func() error {
		_, err := d.currentFrom(func(string, *secrets) (*secrets, error) { panic("a bug in a parser") })
		return err
	})
	if err == nil {
		t.Error("the panic was not reported")
	}
	if s, err := d.current(); s == nil || err != nil {
		t.Errorf("the next reading gives %v, %v", s, err)
	}
}
