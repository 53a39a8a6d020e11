package bucket

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"flotilla/internal/testutil/testenv"
)

const (
	secret = "hunter2/+x="
	plain  = "aws_access_key_id = ID\naws_secret_access_key = " + secret + "\n"
	other  = "aws_access_key_id = OTHER\naws_secret_access_key = other\naws_session_token = other\n"
)

var must = testenv.Must

func save(t *testing.T, path, text string) string {
	t.Helper()
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func wantKey(t *testing.T, what, source, token string) {
	t.Helper()
	keys, err := credentialsOf(source)
	if err != nil {
		t.Errorf("%s: %v", what, err)
	} else if key, err := keys.GetWithContext(nil); key.AccessKeyID != "ID" ||
		key.SecretAccessKey != secret ||
		key.SessionToken != token {
		t.Errorf("%s: got %+v, %v", what, key, err)
	}
}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var raw []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		raw = order.AppendUint16(raw, unit)
	}
	return string(raw)
}

func TestCredentialsAsPeopleSaveThem(t *testing.T) {
	each := func(line string) string {
		return fmt.Sprintf(line, idName, "ID") + "\n" + fmt.Sprintf(line, secretName, secret)
	}
	file := filepath.Join(t.TempDir(), "key")
	windows := strings.ReplaceAll("[default]\n"+plain, "\n", "\r\n")
	for _, text := range []string{
		plain,
		windows,
		"\ufeff" + plain,
		inUTF16(binary.LittleEndian, windows),
		inUTF16(binary.BigEndian, plain),
		each("%s=%s"),
		each("%s: %s"),
		each(`%s="%s";`),
		each("\t%s='%s'"),
		each("%s\u00a0=\u00a0%s\u00a0"),
		each("%s = %s # rotated in May"),
		each("%s = %s ; rotated"),
		plain + "# aws_access_key_id = OLD\n;aws_secret_access_key = old\naws_session_token =\nregion = r\n",
		"[backup]\n" + plain,
		"[a]\n" + other + "[ default ] # ours\n" + plain + "[b]\n" + other,
		"[profile a]\n" + other + "[profile default]\n" + plain,
	} {
		wantKey(t, fmt.Sprintf("%q", text), save(t, file, text), "")
	}
	wantKey(t, "with a token", save(t, file, plain+"aws_session_token=T=="), "T==")
}

func TestASecretIsReadWhole(t *testing.T) {
	for written, want := range map[string]string{
		`a b`: "a b", `a'b"c`: `a'b"c`, `a#b;c`: "a#b;c", `a\`: `a\`, `%(aws_access_key_id)s`: "%(aws_access_key_id)s",
		`"a b"`: "a b", `'a b'`: "a b", `"a #b"`: "a #b", `"a;"`: "a;", `"#a" # new`: "#a",
	} {
		key, err := readKey(save(t, filepath.Join(t.TempDir(), "key"), plain+"aws_secret_access_key = "+written+"\n"))
		if key.SecretAccessKey != want || err != nil {
			t.Errorf("%s is read as %s: %v", written, key.SecretAccessKey, err)
		}
	}
}

func TestErrorsDoNotQuoteCredentials(t *testing.T) {
	for _, c := range [][2]string{
		{"", "aws_access_key_id"},
		{"ID:" + secret, "aws_access_key_id"},
		{"Access key ID,Secret access key\r\nID," + secret, "aws_access_key_id"},
		{"aws_access_key_id=ID\naws_secret_access_key=\n" + secret, "aws_secret_access_key"},
		{"[default]\naws_access_key_id=ID\n[a]\n" + plain, "aws_secret_access_key"},
		{"[default]\nregion = r\n[a]\n" + plain, "aws_access_key_id"},
		{"[default]\n[a]\n" + plain, "aws_access_key_id"},
		{"export AWS_ACCESS_KEY_ID=ID\nexport AWS_SECRET_ACCESS_KEY=" + secret, "aws_access_key_id = ..."},
		{plain + "aws_secret_access_key = " + secret + ";", "double quotes"},
		{plain + "aws_secret_access_key = '" + secret + " #1'", "double quotes"},
		{plain + "aws_secret_access_key = “" + secret + "”", "double quotes"},
		{plain + `aws_secret_access_key = "` + secret + "\n", "not closed"},
		{"[a]\n" + plain + "[" + secret + "]\n" + plain, "several profiles"},
		{inUTF16(binary.LittleEndian, plain)[2:], "UTF-8"},
		{strings.Repeat(plain, 2000), "more than"},
	} {
		_, err := credentialsOf(save(t, filepath.Join(t.TempDir(), "key"), c[0]))
		if err == nil || !strings.Contains(err.Error(), c[1]) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%.80q: %v", c[0], err)
		}
	}
}

func TestCredentialsFromTheEnvironment(t *testing.T) {
	t.Setenv(idName, "ID\r")
	t.Setenv(secretName, secret+"\n")
	t.Setenv(tokenName, "T\n")
	wantKey(t, "variables", "", "T")
	t.Setenv(secretName, "")
	if _, err := credentialsOf(""); err == nil {
		t.Error("half a key is accepted")
	}
}

func TestCredentialsFromAPipe(t *testing.T) {
	testenv.Require(t, runtime.GOOS == "linux", "/dev/fd")
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	fmt.Fprint(w, plain)
	w.Close()
	wantKey(t, "a pipe", fmt.Sprint("/dev/fd/", r.Fd()), "")
}

func TestNewKeyNeedsNoRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := save(t, filepath.Join(t.TempDir(), "key"), plain)
		keys, err := credentialsOf(file)
		must(t, err)
		for _, want := range []string{"ID", "OTHER"} {
			if key, err := keys.GetWithContext(nil); key.AccessKeyID != want {
				t.Errorf("got %q, %v, want %s", key.AccessKeyID, err, want)
			}
			save(t, file, other)
			<-time.After(rereadAfter + time.Second) // on fake time
		}
	})
}
