package peer

import (
	"errors"
	"os"
)

// flock fails: the simulation (tools/chaos) is built for wasip1, which has no file locks.
func flock(*os.File) error { return errors.ErrUnsupported }
