# Waits for a job, works on it, and reports that it is done.
job=$(curl -fsS -X POST localhost:7001/take/30) || exit
echo "working on $job"
[ "$1" = crash ] && kill -9 $$
curl -s -d "$job" localhost:7001/done
