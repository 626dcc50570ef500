// Replaces the example's program: submits COUNT results at once, and prints each outcome.
static class Burst
{
    // The arguments are COUNT TIMEOUT_S URL...
    static async Task Main(string[] args)
    {
        using var client = new TallyringClient(args[2..], null, null, TimeSpan.FromSeconds(int.Parse(args[1])));
        await Task.WhenAll(Enumerable.Range(0, int.Parse(args[0])).Select(async key =>
        {
            try
            {
                await client.SubmitAsync("b", new("ann", 1, $"{key}", DateTimeOffset.UtcNow));
                Console.WriteLine("stored");
            }
            catch (UnavailableException error) { Console.WriteLine(error.Message); }
        }));
    }
}
