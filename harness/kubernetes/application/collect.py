"""Take all tasks from the queue `parked`, and print their names."""

from tasks import app

if __name__ == "__main__":
    with app.connection_for_read() as connection:
        queue = app.amqp.queues["parked"].bind(connection.default_channel)
        queue.declare()
        while message := queue.get(accept=["json"]):
            (name,), _, _ = message.decode()
            print(name)
            message.ack()
