package source_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"flotilla/server/link/source"
)

func TestFaultyCredentialsAreNamedWithoutBeingShown(t *testing.T) {
	for want, files := range map[string][]string{
		"none of the files":   {"notes", secret},
		"not its key tls.key": {"tls.crt", secret},
		"no certificate":      {"ca.pem", secret},
		"both the files":      {"password", secret},
		"exactly one line":    {"user", "root\n" + secret},
		"a host name":         {"server-name", "https://" + secret},
	} {
		wantError(t, errOf(source.CheckCredentials(writeFiles(t, t.TempDir(), files...))), source.Credentials, want)
	}

	dir := writeFiles(t, t.TempDir(), "user", "root:"+secret)
	check(t, errOf(source.CheckCredentials(dir)))
	check(t, os.Chmod(filepath.Join(dir, "user"), 0o644))
	for path, want := range map[string]string{
		dir:           "chmod 600",
		dir + "/user": "is a file",
		dir + "/x":    "every node",
		"certs":       "absolute",
	} {
		wantError(t, errOf(source.CheckCredentials(path)), source.Credentials, want)
	}
}

func TestSeveralSourcesShareADirectory(t *testing.T) {
	dir := writeFiles(
		t,
		t.TempDir(),
		"a.user",
		"alice",
		"a.password",
		secret,
		"b.user",
		"bob:"+secret,
		"user",
		"other:"+secret,
	)
	for name, want := range map[string]string{"a": "alice", "b/": "bob"} {
		got, err := source.ReadIdentity(dir + "/" + name)
		if err != nil || got.User != want || got.Password != secret {
			t.Errorf("source %s has the user %q: %v", name, got.User, err)
		}
	}
	wantError(t, errOf(source.CheckCredentials(dir+"/c")), source.Credentials, "/c.ca.crt")
}

func TestPasswordInPlainTextIsWarnedOf(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), "user", "root:"+secret)
	for urls, warns := range map[string]bool{
		"http://etcd-1:2379":              true,
		"etcd-1":                          true,
		"127.0.0.1:2379,10.0.0.2:2379":    true,
		"https://etcd-1:2379,etcd-2:2379": false,
		"localhost,127.0.0.1,[::1]:2379":  false,
	} {
		got := source.PasswordWarning([]string{urls}, dir)
		if warns != (got != nil) || warns && strings.Contains(got[0], secret) {
			t.Errorf("%s: %q", urls, got)
		}
	}
	if got := source.PasswordWarning([]string{"http://etcd-1:2379"}, ""); got != nil {
		t.Errorf("without a password: %q", got)
	}
}

// requireLogin makes f take writes only with token, which root gets for password. A write takes ten
// seconds.
func (f *fake) requireLogin(password, token string) {
	f.on("Authenticate", func(s grpc.ServerStream) error {
		var r pb.AuthenticateRequest
		if s.RecvMsg(&r) != nil || r.Name != "root" || r.Password != password {
			return rpctypes.ErrGRPCAuthFailed
		}
		return s.SendMsg(&pb.AuthenticateResponse{Token: token})
	})
	f.on("Put", func(s grpc.ServerStream) error {
		if !slices.Contains(metadata.ValueFromIncomingContext(s.Context(), "token"), token) {
			return rpctypes.ErrGRPCInvalidAuthToken
		}
		time.Sleep(10 * time.Second)
		return answerAs(fakeClusterID)(s)
	})
}

func TestTokensAndPasswordsAreRenewedWithoutAFailedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := writeFiles(
			t,
			t.TempDir(),
			"username",
			"\xff\xfer\x00o\x00o\x00t\x00\r\x00\n\x00",
			"password",
			"\ufeff "+secret+"\r\n",
		)
		fakes, c := fakeSource(t, 1, source.Config{Credentials: dir})
		var writes sync.WaitGroup
		defer writes.Wait()

		write := func(want source.Outcome, logins int) {
			t.Helper()
			for range 10 {
				writes.Go(func() {
					if r := put(t.Context(), c, "k", 1); r.Outcome != want {
						t.Errorf("at login %d: %+v", logins, r)
					}
				})
			}
			time.Sleep(3 * time.Second)
			if fakes[0].count("Authenticate") != logins {
				t.Errorf("%d logins, want %d", fakes[0].count("Authenticate"), logins)
			}
		}
		fakes[0].requireLogin(" "+secret, "first")
		write(source.Done, 1)
		fakes[0].requireLogin(" "+secret, "second")
		write(source.Done, 2)
		fakes[0].requireLogin("new", "third")
		write(source.NotSent, 3)
		// earlier writes are still under way on the old connection
		writeFiles(t, dir, "password", "new")
		write(source.Done, 4)
		writeFiles(t, dir, "password", "") // for a moment, this may be half of a renewal
		write(source.Done, 4)
		write(source.NotSent, 4)
	})
}
