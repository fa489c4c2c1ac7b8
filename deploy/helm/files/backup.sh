# Write a backup to $BACKUPS/CLUSTER_ID/TIME.tar.gz, and keep the newest $KEEP of that cluster.
# A cluster that has lost all its volumes begins again with another id, so its empty backups
# displace none that has the data.
set -eu
cd "$BACKUPS"
rm -f new.tar.gz new.tar.gz.*.partial  # of a job that was killed
rafthttp backup new.tar.gz
description=$(rafthttp inspect new.tar.gz)
cluster=$(echo "$description" | sed -n 's/^cluster  *//p')
file=./${cluster:?}/$(date -u +%Y-%m-%dT%H-%M-%SZ).tar.gz
mkdir -p "./$cluster"
mv new.tar.gz "$file"
sync "./$cluster" .
echo "Checked it, and moved it to $BACKUPS/${file#./}"
printf '%s\n' "./$cluster"/*.tar.gz | sort -r | tail -n "+$((KEEP + 1))" | while read -r old; do
    # After the clock was set back, the new file has an old name.
    [ "$old" = "$file" ] || rm -v "$old"
done
