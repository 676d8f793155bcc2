package peercacheprom_test

import (
	"testing"

	"github.com/peercache/peercache/internal/testflag"
)

func TestMain(m *testing.M) {
	testflag.CollectLess()
	m.Run()
}
