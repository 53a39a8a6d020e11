package framing

import "testing"

func TestStoredProfile(t *testing.T) {
	const stored = "\x9c\xc4\x10cluster-of-16-ch\x01\x01\x01\x01\x01\x00\x01\x01\xc0\x92\x00\x00\x92\xc3\xa1u"
	p, err := parsePreface([]byte(stored))
	written := p.Append(nil)[6:]
	if err != nil || p.Profile != (Profile{Keyspaces: true, EtcdAddr: "u"}) || string(written) != stored {
		t.Errorf("read as %+v, %v, and written as %q", p, err, written)
	}
}
