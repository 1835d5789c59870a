# Sidekiq with a worker process on two queues: jobs, the schedule, retries and statistics.
# `tests/e2e/applications.py` describes the variables. The worker process loads this file too.

gem "sidekiq", "~> 6.4"
require "sidekiq"
require "sidekiq/api"

PORT = Integer(ENV.fetch("APP_PORT"))
SENTINELS = ENV["APP_SENTINELS"]&.split&.map { |host| { host: host, port: PORT } }
# The scheduler drops a due job if it cannot push it, and by default it reconnects only once.
FAILOVER = { url: "redis://mymaster", sentinels: SENTINELS, reconnect_attempts: 5 }.freeze
ADDRESS = (SENTINELS ? FAILOVER : { url: "redis://127.0.0.1:#{PORT}/0" }).freeze
JOBS = (0...50).to_a.freeze
FIRST_JOB = Integer(ENV.fetch("APP_FIRST_JOB", 0))
DELAY_SECONDS = 2
PATIENCE_SECONDS = 120

$stdout.sync = true
Redis.silence_deprecations = true
Redis.sadd_returns_boolean = true
Sidekiq.configure_client { |config| config.redis = ADDRESS.dup }
Sidekiq.configure_server { |config| config.redis = ADDRESS.dup }

def delayed?(number) = number % 10 == 1
def fails_once?(number) = number % 10 == 2
def report(event, number) = $stdout.write("\n#{event} #{number}\n")

# Sidekiq keeps no results, so each attempt writes its time to a file.
def attempts(number) = File.exist?("job-#{number}") ? File.readlines("job-#{number}").map(&:to_f) : []

class NumberJob
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number)
    File.write("job-#{number}", "#{Time.now.to_f}\n", mode: "a")
    raise "the first attempt fails" if fails_once?(number) && attempts(number).size == 1

    report("done", number)
  end
end

def enqueue(number)
  job = NumberJob.set(queue: number.even? ? "default" : "urgent")
  delayed?(number) ? job.perform_in(DELAY_SECONDS, number) : job.perform_async(number)
end

def wait_until(condition)
  deadline = Time.now + PATIENCE_SECONDS
  until yield
    raise "waited in vain until #{condition}" if Time.now > deadline

    sleep 0.2
  end
end

def check(expected, found)
  raise "expected #{expected}, found #{found}" unless expected == found
end

def stream(stop_file)
  (FIRST_JOB..).each do |number|
    break if File.exist?(stop_file)

    begin
      enqueue(number)
      report("acknowledged", number)
    rescue Redis::BaseError => error
      puts "job #{number} has no acknowledgement: #{error.inspect}"
    end
    sleep 0.02
  end
  report("stopped", FIRST_JOB)
  $stdin.read
end

def run
  start = Time.now.to_f
  JOBS.each { |number| enqueue(number) }
  expected = JOBS.map { |number| fails_once?(number) ? 2 : 1 }
  wait_until("the statistics have all attempts") { Sidekiq::Stats.new.processed >= expected.sum }
  check(expected, JOBS.map { |number| attempts(number).size })
  check([], JOBS.select { |number| delayed?(number) && attempts(number).first < start + DELAY_SECONDS })
  stats = Sidekiq::Stats.new
  check([expected.sum, 5, 1], [stats.processed, stats.failed, stats.processes_size])
  check([0, 0, 0, 0], [stats.enqueued, stats.scheduled_size, stats.retry_size, stats.dead_size])
  check(%w[default urgent], Sidekiq::Queue.all.map(&:name))
end

if ENV["APP_NO_WORKERS"]
  stream(ENV.fetch("APP_STOP_FILE"))
elsif !Sidekiq.server?
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), "--queue", "urgent", "--queue", "default")
  begin
    ENV["APP_STOP_FILE"] ? stream(ENV["APP_STOP_FILE"]) : run
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
  check(0, Sidekiq::ProcessSet.new.size)
end
