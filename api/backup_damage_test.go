package api

import (
	"strings"
	"testing"

	"github.com/onced/onced/fsm/store"
)

func TestABackupOfADamagedStoreNamesTheCause(t *testing.T) {
	s := newService(t)
	s.node.backup, s.node.backupErr = nil, store.ErrCorrupt
	if a := s.send("GET", "/v1/backup", "").wants(500); !strings.Contains(a.body, "store is damaged") {
		t.Errorf("got %s", a.body)
	}
}
