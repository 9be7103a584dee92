"""A fleet of devices that report over MQTT, and a page that filters them and pages through them.

    pip install aiomqtt fastapi uvicorn
    mosquitto &
    uvicorn --app-dir examples --workers 2 fleet.web:app
    for n in $(seq 10000); do mosquitto_pub -t fleet/customer-$((n % 7))/pump-$n -m "$n rpm"; done

Open the address that uvicorn prints. A device goes offline when it has been quiet for ``FLEET_QUIET`` seconds, 60 by
default. ``MQTT_HOST`` and ``MQTT_PORT`` name another broker.

The actors are in devices.py, and the routes are in web.py.
"""
