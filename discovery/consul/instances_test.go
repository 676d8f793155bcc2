package consul

import (
	"strings"
	"testing"
)

func TestErrorAboutInstanceOmitsPassword(t *testing.T) {
	for _, url := range []string{"http://me:hidden%@host", "me:hidden@host"} {
		if _, err := (instanceMeta{url: url}).peer(); err == nil || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: the error is %v, want one without the password", url, err)
		}
	}
}
