package main

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
)

const mlflowAPI = "/api/2.0/mlflow/"

// mlflow is MLflow's tracking server with two workers. SQLAlchemy wraps every request
// in a transaction.
var mlflow = application{
	name: "mlflow", title: "MLflow (SQLAlchemy, psycopg2)",
	source: source{"mlflow", [][]string{createVenv, pipInstall}},
	command: func(in instance) *exec.Cmd {
		env := []string{
			"MLFLOW_DISABLE_TELEMETRY=true", "DO_NOT_TRACK=true", "MLFLOW_SERVER_ENABLE_JOB_EXECUTION=false", "MLFLOW_MODEL_CATALOG_URI=",
			"OPENBLAS_NUM_THREADS=1", "PATH=" + filepath.Join(in.dir, "venv/bin") + ":" + os.Getenv("PATH"),
		}
		return newCommand(in.dir, env, python, "-m", "mlflow", "server", "--backend-store-uri", in.databaseURL("postgresql+psycopg2"),
			"--artifacts-destination", "artifacts", "--host", "127.0.0.1", "--port", in.port, "--workers", "2")
	},
	probe:    mlflowAPI + "experiments/get?experiment_id=0",
	scenario: runMLflowScenario,
	repeat:   1,
}

func runMLflowScenario(b *browser, _ int, id string) {
	r := b.post(mlflowAPI+"experiments/create", object{"name": "experiment-" + id})
	if !b.expect("create an experiment", r, http.StatusOK) {
		return
	}
	experiment := r.field("experiment_id")
	b.expect("the new experiment exists", b.get(mlflowAPI+"experiments/get?experiment_id="+experiment), http.StatusOK)
	r = b.post(mlflowAPI+"runs/create", object{"experiment_id": experiment, "start_time": 1})
	if !b.expect("create a run", r, http.StatusOK) {
		return
	}
	run := r.field("run", "info", "run_id")
	r = b.post(mlflowAPI+"runs/log-batch", object{
		"run_id":  run,
		"params":  []object{{"key": "rate", "value": "1"}},
		"metrics": []object{{"key": "loss", "value": 1, "timestamp": 1, "step": 0}},
	})
	if b.expect("log to the new run", r, http.StatusOK) {
		b.expect("the run shows what was logged", b.get(mlflowAPI+"runs/get?run_id="+run), http.StatusOK, `"loss"`, `"rate"`)
	}
	for range 2 {
		b.getPages(mlflowAPI+"runs/get?run_id="+run, mlflowAPI+"metrics/get-history?metric_key=loss&run_id="+run)
		b.expect("search runs", b.post(mlflowAPI+"runs/search", object{"experiment_ids": []string{experiment}}), http.StatusOK, run)
		b.expect("search experiments", b.post(mlflowAPI+"experiments/search", object{"max_results": 20}), http.StatusOK)
		b.getPages(mlflowAPI + "experiments/get-by-name?experiment_name=Default")
	}
}
