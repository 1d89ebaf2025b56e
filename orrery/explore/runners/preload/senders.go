// Records which of the project's files cause each write to a socket. `senders.py` describes the records.
// An overlay adds this file to the standard library.

package net

import (
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const orreryFramesMax = 64

// orreryWritesMax exceeds the number of a test's requests that can get faults.
const orreryWritesMax = 100000

var orreryWrites int64
var orrerySenders, _ = os.OpenFile(os.Getenv("_ORRERY_EXPLORE_SENDERS"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)

func orreryRecordSender(c *conn) {
	if orrerySenders == nil || atomic.AddInt64(&orreryWrites, 1) > orreryWritesMax {
		return
	}
	address, isTCP := c.LocalAddr().(*TCPAddr)
	if !isTCP {
		return
	}
	port := strconv.Itoa(address.Port)
	now := strconv.FormatFloat(float64(time.Now().UnixNano())/1e9, 'f', 6, 64)
	files := strings.Join(orreryFindFiles(), ",")
	orrerySenders.WriteString(`{"port":` + port + `,"time":` + now + `,"files":[` + files + "]}\n")
}

// orreryFindFiles returns the quoted paths of the project's files in the stack. With -trimpath, there are none.
func orreryFindFiles() []string {
	counters := make([]uintptr, orreryFramesMax)
	count := runtime.Callers(1, counters)
	frames := runtime.CallersFrames(counters[:count])
	frame, hasMore := frames.Next()
	standardLibrary := frame.File[:strings.LastIndex(frame.File, "net/")]
	var files []string
	for hasMore {
		frame, hasMore = frames.Next()
		isDependency := strings.Contains(frame.File, "@v") || strings.Contains(frame.File, "/vendor/")
		isGenerated := !strings.HasPrefix(frame.File, "/")
		if !isDependency && !isGenerated && !strings.HasPrefix(frame.File, standardLibrary) {
			files = append(files, strconv.Quote(frame.File))
		}
	}
	return files
}
