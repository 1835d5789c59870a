// Checks a recorded history with porcupine, which shares no code with the simulator's checker.
//
// The argument is a file in the format that tests/e2e/recording.py describes. The program prints a verdict for each key.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"
)

// The time limit of the search for one key.
const patience = time.Minute

var verdicts = map[porcupine.CheckResult]string{
	porcupine.Ok:      "linearizable",
	porcupine.Illegal: "broken",
	porcupine.Unknown: "undecided",
}

// One line of the history. A key without a value is the empty string, which no client writes.
type operation struct {
	Key      string
	Call     string
	Value    string
	Expected string
	Delta    int64
	Start    int64
	// Nil if the outcome is unknown.
	End *int64
	// The value of a read, or the sum after an increment.
	Seen string
	// Whether a deletion or a compare-and-set has changed the key.
	Done bool
}

// Returns whether the operation can have its answer on a key with this value, and the value after it.
func step(state, input, _ interface{}) (bool, interface{}) {
	value, op := state.(string), input.(operation)
	isOpen := op.End == nil
	switch op.Call {
	case "get":
		return op.Seen == value, value
	case "set":
		return true, op.Value
	case "delete":
		return isOpen || op.Done == (value != ""), ""
	case "cas":
		if value == op.Expected {
			return isOpen || op.Done, op.Value
		}
		return isOpen || !op.Done, value
	case "add":
		sum, err := strconv.ParseInt(value, 10, 64)
		if value != "" && err != nil {
			return false, value
		}
		after := strconv.FormatInt(sum+op.Delta, 10)
		return isOpen || op.Seen == after, after
	}
	log.Fatalf("%q is no call", op.Call)
	return false, value
}

// Returns the operations of each key.
func read(path string) (map[string][]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	keys := map[string][]porcupine.Operation{}
	for lines := json.NewDecoder(file); lines.More(); {
		var op operation
		if err := lines.Decode(&op); err != nil {
			return nil, err
		}
		// An open operation may take effect after all others, which is the same as never.
		end := int64(math.MaxInt64)
		if op.End != nil {
			end = *op.End
		} else if op.Call == "get" {
			// A read without an answer says nothing, and would double the search.
			continue
		}
		keys[op.Key] = append(keys[op.Key], porcupine.Operation{Input: op, Call: op.Start, Return: end})
	}
	return keys, nil
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("name one file with a history")
	}
	keys, err := read(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	model := porcupine.Model{Init: func() interface{} { return "" }, Step: step}
	for key, operations := range keys {
		fmt.Println(key, verdicts[porcupine.CheckOperationsTimeout(model, operations, patience)])
	}
}
