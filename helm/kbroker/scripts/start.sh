# The broker's container: adds the options that differ from pod to pod, then runs the image's own start.
set -eu

export KAFKA_NODE_ID="${POD_NAME##*-}"
. /mnt/shared/config/founding.sh
if [ "$KAFKA_NODE_ID" != 0 ] && [ "$KAFKA_KBROKER_CLUSTER_FOUNDING_BROKERS" = 1 ]; then
    # It would get replicas and a vote, and nothing would take them back before the next upgrade removes its pod.
    echo "kbroker cannot start: this release has one broker; scale the StatefulSet to 1, and grow it with helm upgrade --set replicaCount=3" >&2
    exit 1
fi
if [ -e /mnt/pod/environment ]; then
    . /mnt/pod/environment # written by prepare.py
fi
advertised=
for listener in $(echo "$KAFKA_LISTENERS" | tr , ' '); do
    case $listener in
    EXTERNAL:*) advertised="$advertised,EXTERNAL://$EXTERNAL_ADDRESS" ;;
    *) advertised="$advertised,${listener%%:*}://$POD_NAME.$POD_DOMAIN:${listener##*:}" ;;
    esac
done
export KAFKA_ADVERTISED_LISTENERS="${advertised#,}"
exec /etc/kafka/docker/run
