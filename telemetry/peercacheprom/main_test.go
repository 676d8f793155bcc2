package peercacheprom_test

import (
	"testing"

	"github.com/peercache/peercache/internal/tables"
	"github.com/peercache/peercache/internal/testflag"
)

func TestMain(m *testing.M) {
	tables.Share()
	testflag.CollectLess()
	m.Run()
}
